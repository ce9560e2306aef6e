"""Converters of lists, tuples, sets and maps, and of values that may be any JSON.

In a state, a note keeps what JSON does not show: the class of a container, the bound of a deque, the factory of a
defaultdict. Where a record has no note, the field's default tells these.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import cycle
from typing import Any

from orbit_lite._base.new_types import DICTS, FROZEN_DICTS
from orbit_lite.actors.model.json_values import as_builtin
from orbit_lite.actors.values.base import RESULT, STATE, Converter, Run, misfit, placed
from orbit_lite.actors.values.defaults import is_self_contained
from orbit_lite.actors.values.notes import attach, detach, note_of, noted
from orbit_lite.actors.values.plain import Misfit, shown
from orbit_lite.actors.values.scalars import SCALARS
from orbit_lite.errors import quote
from orbit_lite.model.json import kind_of, parse_strictly, write_json

#: Annotation → the class of the values that are read for it.
ARRAYS: dict[object, type] = {
    **{cls: cls for cls in (list, tuple, set, frozenset, deque)},
    abc.Sequence: tuple,
    abc.MutableSequence: list,
    abc.Collection: list,
    abc.Iterable: list,
    abc.Set: frozenset,
    abc.MutableSet: set,
}
MAPS: dict[object, type] = {
    **{cls: cls for cls in (dict, *FROZEN_DICTS, OrderedDict, defaultdict, Counter)},
    abc.Mapping: dict,
    abc.MutableMapping: dict,
}

_ARRAY_CLASSES = {cls.__name__: cls for cls in ARRAYS.values()}
_MAP_CLASSES = {cls.__name__: cls for cls in MAPS.values()}
_TEXT = frozenset({str})
_JSON_CONTAINERS: tuple[type, ...] = (*DICTS, list, tuple)


# ---------------------------------------------------------------- lists, tuples, sets


def of_array(
    annotation: Any, origin: type, usual: type, items: list[Converter], *, is_fixed: bool, like: Any
) -> Converter:
    """Return the converter of a list, tuple, set or deque, which is written as a JSON array.

    Args:
        origin: The class of which a value must be an instance.
        usual: The class that loading normally creates.
        items: If `is_fixed`, a converter for each position. Otherwise a single converter, which applies to all items.
        is_fixed: Whether the number of items is fixed, as in `tuple[int, str]`.
        like: The field's default value. A deque in a state gets its `maxlen`, unless the JSON records another.
    """
    as_is = frozenset() if is_fixed else items[0].as_is
    bound = like.maxlen if isinstance(like, deque) and usual is deque else None

    def each(value: Any, run: Run, functions: list[Callable[[Any, Run], Any]]) -> list[Any]:
        if is_fixed and len(value) != len(items):
            raise misfit(annotation, value)
        if as_is.issuperset(map(type, value)):
            return list(value)
        done: list[Any] = []
        try:
            for function, item in zip(cycle(functions), value, strict=False):
                done.append(function(item, run))
        except Exception as error:  # noqa: BLE001  # it is raised again, with its place
            raise placed(error, f"[{len(done)}]")  # noqa: B904  # `placed` keeps the cause
        return done

    dumps, loads = [item.dump for item in items], [item.load for item in items]

    def dump(value: Any, run: Run) -> Any:
        cls = type(value)
        if cls is not usual:
            cls = next((known for known in _ARRAY_CLASSES.values() if isinstance(value, known)), cls)
            cls = frozenset if cls is not set and isinstance(value, abc.Set) else cls
            if not isinstance(value, origin) or cls not in ARRAYS:
                raise misfit(annotation, value)
        written = each(value, run, dumps)
        if cls is set or cls is frozenset:
            written.sort(key=repr)  # so equal sets have equal texts
            if run.use is not STATE and items[0] is ANY and list in map(type, written):
                raise Misfit("holds tuples; annotate them, as in set[tuple[int, int]]")
        if (
            cls is deque
            and (run.use is not RESULT or run.keeps_notes)
            and (value.maxlen is not None or bound is not None)
        ):
            return noted(written, {"class": "deque", "maxlen": value.maxlen}, run)
        return written if cls is usual or run.use is not STATE else noted(written, {"class": cls.__name__}, run)

    def load(value: Any, run: Run) -> Any:
        if not isinstance(value, list):
            raise misfit(annotation, value)
        done, note = each(value, run, loads), note_of(value)
        cls = _ARRAY_CLASSES.get(note.get("class", ""), usual)
        cls = cls if cls is usual or issubclass(cls, origin) else usual  # the annotation may have changed
        if cls is not deque:
            return done if cls is list else cls(done)
        maxlen = note.get("maxlen", bound if run.use is STATE else None)
        return deque(done, maxlen if maxlen is None or len(done) <= maxlen else None)

    return Converter(dump, load, usual)


# ---------------------------------------------------------------- maps


def of_map(annotation: Any, usual: type, keys: Converter, values: Converter, *, like: Any) -> Converter:
    """Return the converter of a mapping, which is written as a JSON object.

    Args:
        usual: The class that reading creates.
        like: The field's default value. If a saved map does not record its class or its `default_factory`, they are
            taken from this value. A frozendict always records its class, since earlier releases have saved
            plain dicts without a record beside such a default.
    """
    factories = _Factories(values, like.default_factory if type(like) is defaultdict else None)
    unnoted = type(like) if usual is dict and type(like) in MAPS.keys() - FROZEN_DICTS else usual
    is_plain = unnoted is dict or usual in (OrderedDict, Counter)
    text_keys = keys.as_is & _TEXT if keys.is_text or keys is ANY else frozenset()
    as_is, dump_value, load_value = values.as_is, values.dump, values.load

    def dump(value: Any, run: Run) -> Any:
        if not isinstance(value, (dict, abc.Mapping)):
            raise misfit(annotation, value)
        note: dict[str, Any] = {}
        if text_keys.issuperset(map(type, value)) and as_is.issuperset(map(type, value.values())):
            written = dict(value)
        else:
            written = {}
            for key, item in value.items():
                name = key if type(key) in text_keys else _dump_key(keys, key, run, note)
                try:
                    written[name] = item if type(item) in as_is else dump_value(item, run)
                except Exception as error:  # noqa: BLE001  # it is raised again, with its place
                    raise placed(error, _place(key))  # noqa: B904  # `placed` keeps the cause
            if len(written) < len(value):
                raise Misfit("has two keys that look the same in JSON")
        if run.use is STATE and not (is_plain and type(value) is usual):
            note.update(describe(value, run))
        return noted(written, note, run) if note else written

    def describe(value: Any, run: Run) -> dict[str, Any]:
        cls = type(value) if usual is dict and type(value) in MAPS else usual
        if cls is not type(value) and hasattr(value, "__missing__") and type(value) not in MAPS:
            raise misfit(annotation, value)
        note = {} if cls is usual is unnoted else {"class": cls.__name__}
        if cls is defaultdict and isinstance(value, defaultdict):
            factory = factories.describe(value.default_factory, run)
            if factory != "type" or factories.default is not None:
                return {**note, "factory": factory}
        return note

    def load(value: Any, run: Run) -> Any:
        if not isinstance(value, dict):
            raise misfit(annotation, value)
        done, note = {}, note_of(value)
        for name, item in value.items():
            try:
                key = name if type(name) in text_keys else _load_key(keys, name, run, note)
                done[key] = item if type(item) in as_is else load_value(item, run)
            except Exception as error:  # noqa: BLE001  # it is raised again, with its place
                raise placed(error, _place(name))  # noqa: B904  # `placed` keeps the cause
        cls = usual
        if usual is dict and run.use is STATE:
            cls = _MAP_CLASSES.get(note.get("class", ""), unnoted)
        if cls is defaultdict:
            return defaultdict(factories.find(note.get("factory", "default"), run), done)
        return done if cls is dict else cls(done)

    return Converter(dump, load, usual)


def _place(key: object) -> str:
    return f"[{quote(repr(key), 40)}]"


def _dump_key(keys: Converter, key: Any, run: Run, note: dict[str, Any]) -> str:
    """Convert a map's key to the string that JSON objects need as a key, such as "5" for the integer 5.

    A string key is normally used as it is. But it gets an extra pair of quotes if it could be mistaken for a key of
    another allowed type. In a `dict[int | str, …]`, the integer 5 becomes `5` and the string "5" becomes `"5"`.
    """
    if keys is ANY:
        if not isinstance(key, str):
            raise Misfit("must have text as keys; for others annotate them, as in dict[int, str]")
        return str.__str__(key)
    try:
        written = keys.dump(key, run)
    except Misfit as error:
        if keys.cls is str:
            raise Misfit(f"must have text as keys, not {shown(key)}") from error
        raise Misfit(f"has a key{error.place} that {error}") from error
    if type(written) is int:
        return str(written)
    is_bare = isinstance(written, str) and (keys.is_text or not _as_json(keys, written, [], run))
    name = str(written) if is_bare else write_json(written)
    if run.has_notes and (notes := detach(written)):
        note.setdefault("keys", {})[name] = notes
    return name


def _load_key(keys: Converter, name: str, run: Run, note: dict[str, Any]) -> Any:
    notes = note["keys"].get(name, []) if "keys" in note else []
    found = () if keys.is_text or keys is ANY else _as_json(keys, name, notes, run)
    return found[0] if found else keys.load(attach(name, notes, run), run)


def _as_json(keys: Converter, text: str, notes: list[Any], run: Run) -> tuple[Any, ...]:
    """Try to read a JSON object's key as JSON text, as when "5" stands for the integer 5.

    Return the Python key in a tuple of one item. Return an empty tuple if `text` is not JSON, or does not fit the type
    of the map's keys.
    """
    try:
        parsed = parse_strictly(text)
    except ValueError:
        return ()
    try:
        return (keys.load(attach(parsed, notes, run), run),)
    except Misfit:
        if isinstance(parsed, list | dict) and keys.cls is not None:
            raise
        return ()


@dataclass(frozen=True, slots=True)
class _Sample:
    """The `default_factory` of a defaultdict that was loaded from storage.

    The original factory could not be saved, so one value that it made was saved instead. Each call loads a fresh copy
    of that value.

    Attributes:
        values: The converter of the defaultdict's values.
        written: The JSON of the saved value, and its notes (details that JSON lacks, such as a time zone).
    """

    values: Converter
    written: list[Any]

    def __call__(self) -> Any:
        run, (value, notes) = Run(STATE, is_verbatim=True), self.written
        return self.values.load(attach(parse_strictly(write_json(value)), notes, run), run)

    def __deepcopy__(self, _: object) -> _Sample:
        return self


@dataclass(frozen=True, slots=True)
class _Factories:
    """Converts a defaultdict's `default_factory` to a JSON description and back, because code cannot be saved.

    Attributes:
        values: The converter of the defaultdict's values.
        default: If the field's default is a defaultdict, its factory.
    """

    values: Converter
    default: Any

    def describe(self, factory: Any, run: Run) -> Any:
        """Return the JSON that is saved in place of a defaultdict's factory.

        Returns:
            - None if there is no factory.
            - "type" if the factory is the class of the values, as in `defaultdict(list)`.
            - "default" if the field's default has the same factory.
            - Otherwise a pair: the JSON of the value that the factory makes, and that value's notes (details such as a
              time zone).
        """
        if factory is None:
            return None
        if factory is self.values.cls:
            return "type"
        if isinstance(factory, _Sample):
            return factory.written
        code = getattr(factory, "__code__", None)
        is_same = code is not None and not code.co_freevars and code is getattr(self.default, "__code__", None)
        if is_same or factory is self.default:
            return "default"
        if not is_self_contained(factory):
            raise Misfit("has a default_factory that cannot be saved; give it to the default of the field")
        run.descend()
        try:
            written = self.values.dump(factory(), run)
        except Misfit as error:
            raise Misfit(f"has a default_factory whose value {error}") from error
        run.depth -= 1
        return [written, detach(written)]

    def find(self, description: Any, run: Run) -> Any:
        """Return the `default_factory` for a loaded defaultdict. `description` is the JSON from `describe`."""
        if run.use is not STATE:
            return self.values.cls
        if isinstance(description, list):
            return _Sample(self.values, description)
        if description == "default" and self.default is not None:
            return self.default
        return None if description is None else self.values.cls


# ---------------------------------------------------------------- any JSON value


def _is_json(value: Any, levels: int) -> bool:
    """Return whether the value is a dict or list of exact JSON types, nested at most `levels` deep."""
    if type(value) is dict:
        if not _TEXT.issuperset(map(type, value)):
            return False
        value = value.values()
    elif type(value) is not list:
        return False
    for item in value:  # noqa: SIM110  # `all` takes twice as long
        if type(item) not in SCALARS and not (levels > 1 and _is_json(item, levels - 1)):
            return False
    return True


def _dump_any(value: Any, run: Run) -> Any:
    if run.use is STATE and not run.depth and _is_json(value, 8):
        return value  # it becomes text at once, and so needs no copy
    if isinstance(value, _JSON_CONTAINERS):
        run.descend()
        written = (_ANY_MAP if isinstance(value, DICTS) else _ANY_ARRAY).dump(value, run)
        run.depth -= 1
        return written
    value = as_builtin(value)
    for cls, (_, exactly) in SCALARS.items():
        if isinstance(value, cls):
            return exactly(value)
    raise Misfit(f"is refused: {kind_of(value)} is not a JSON value; annotate its type")


def _load_any(value: Any, run: Run) -> Any:
    if run.has_notes and isinstance(value, dict | list):
        return (_ANY_MAP if isinstance(value, dict) else _ANY_ARRAY).load(value, run)
    return str(value) if isinstance(value, str) else value


ANY = Converter(_dump_any, _load_any, as_is=frozenset(SCALARS))
_ANY_ARRAY = of_array(list, abc.Sequence, list, [ANY], is_fixed=False, like=None)
_ANY_MAP = of_map(dict, dict, ANY, ANY, like=None)
