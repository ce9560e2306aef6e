"""Computes a digest of the data in a step's function and objects, so that a replay notices when they differ.

The digest is the same in every process, and on every Python. It covers

- the fields of records that differ from a constant default, so that a class may gain a field; but no field that a
  run has saved as an unknown field of a message;
- ranges, paths, template strings, sentinels, the names of classes, and the actors of proxies;
- a function's name, the arguments of a `partial`, a method's object, and a nested function's variables and defaults;
- the plain values and collections inside all these.

A record with `default_factory=uuid4` has other data in each replay. Its other fields still tell steps apart, so such a
step gets a second digest, without the *generated* fields, which have a factory.

The walk is breadth first and bounded, since records may refer to each other, or lead to the whole program.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from dataclasses import MISSING
from enum import Enum
from functools import partial
from itertools import islice
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.new_types import DICTS, FROZEN_DICTS, SENTINELS, TEMPLATES
from orbit_lite.actors.workflows.replay.identity.arguments import TEXT_TYPES, actor_of, digest_of
from orbit_lite.actors.workflows.replay.identity.objects import Layout, layout_of

_MAX_VALUES = 1_000
#: Of a longer list only the first items count, and of a larger set or dict only the size.
_MAX_ITEMS = 100
#: Of a longer text only the beginning and the length count.
_MAX_TEXT = 10_000
#: How many values inside a set's member, or a dict's key, decide where it is sorted.
_MAX_SORT_VALUES = 30
_MAX_WRAPPERS = 20

_SEQUENCES = (list, tuple, deque)
_UNORDERED = (dict, set, frozenset)

#: A value inside another value, with the name of its field or keyword, if any.
_Part = tuple[str, Any]
#: A text for a value itself, and the values inside it.
_Opened = tuple[str, list[_Part]]


def data_digests(
    function: Any,
    arguments: Iterable[object],
    opaque: Container[int],
    unopened: list[object] | None = None,
    saved: Container[str] = (),
    *,
    with_new_types: bool = True,
) -> tuple[str, str]:
    """Compute the digests of the data in a step's function and arguments.

    Args:
        function: the step's function.
        arguments: the step's arguments, or nothing if all of them are plain.
        opaque: the ids of the objects to ignore, whatever their class.
        unopened: a list to which the other objects that the digest cannot look into are appended.
        saved: the digests in the run's rows. Releases up to 0.9.0 also covered the empty values that reading a message
            stores in it. If a row has such a digest of these data, that digest is returned.
        with_new_types: False ignores frozendicts, template strings and sentinels, as releases up to 0.15.0 did.

    Returns:
        The digest of all data, for `StepRow.data`; and the digest without fields that have a default factory, for
        `StepRow.given_data`. The second is "" if there are no such fields.
    """
    values = [function, *arguments]
    new_walk = partial(_Walk, opaque, _MAX_VALUES, opens_sets=True, with_new_types=with_new_types)
    walk = new_walk(with_generated=True)
    digest = digest_of(walk.text_of(values))
    if unopened is not None:
        unopened += [value for value in walk.unopened if id(value) not in opaque]
    digests = digest, _digest(values, new_walk, with_generated=False) if walk.has_met_generated else ""
    if not walk.has_met_empty or any(digest in saved for digest in digests):
        return digests
    earlier = partial(_digest, values, new_walk, with_empty=True)
    old_digests = earlier(with_generated=True), earlier(with_generated=False) if walk.has_met_generated else ""
    return old_digests if any(digest in saved for digest in old_digests) else digests


def _digest(values: list[object], new_walk: Callable[..., _Walk], **options: bool) -> str:
    return digest_of(new_walk(**options).text_of(values))


def function_digest(function: Any, actor: object) -> str | None:
    """Return the digest of a step's data if it depends only on the name of the step's function; otherwise None.

    This is a fast path for `data_digests`. Use it only if the step's arguments are scalars, or collections of scalars.
    The result is None if the function itself may hold data, as a closure does.
    """
    if type(function) is MethodType and function.__self__ is actor:
        function = function.__func__
    if type(function) is not FunctionType or function.__dict__:
        return None
    if function.__closure__ or function.__defaults__ or function.__kwdefaults__:
        return None
    return _name_digest(function.__name__)


@lru_cache(1024)
def _name_digest(name: str) -> str:
    return digest_of(f"=def {name}")


class _Walk:
    def __init__(
        self,
        opaque: Container[int],
        max_values: int,
        *,
        opens_sets: bool,
        with_generated: bool,
        with_new_types: bool,
        with_empty: bool = False,
    ) -> None:
        self.has_met_generated = False
        self.has_met_empty = False
        self._with_empty = with_empty
        self.unopened: list[object] = []
        self._with_generated = with_generated
        self._with_new_types = with_new_types
        self._opaque = opaque
        self._max_values = max_values
        self._opens_sets = opens_sets

    def text_of(self, values: list[object]) -> str:
        """Return a text that describes `values` and the values nested in them, to be hashed for a step's digest.

        An object whose contents the library cannot read is left out of the text, and is appended to `unopened`.
        """
        lines = []
        parts: list[_Part] = [("", value) for value in values]
        for name, value in islice(parts, self._max_values):
            text = leaf_text(value)
            if text is None:
                opened = self._open(value)
                if opened is None:
                    self.unopened.append(value)
                    continue
                text, inner = opened
                parts.extend(inner)
            lines.append(f"{name}={text}")
        return "\0".join(lines)

    def _open(self, value: Any) -> _Opened | None:
        if id(value) in self._opaque:
            return None
        layout = layout_of(value)
        if layout is not None:
            self.has_met_generated |= bool(layout.generated)
            ignored = frozenset() if self._with_generated else layout.generated
            if layout.is_message and not self._with_empty:
                from orbit_lite.actors.values.messages.reads import stored_by_reads  # noqa: PLC0415  # it loads betterproto
                from orbit_lite.actors.values.messages.unknown_bytes import fields_known_later  # noqa: PLC0415

                empty = stored_by_reads(value)
                self.has_met_empty |= bool(empty)
                ignored |= empty | fields_known_later(value)
            return _open_record(value, layout, ignored)
        cls = type(value)
        for base in _SEQUENCES:
            if issubclass(cls, base):
                return _open_sequence(value, base)
        for unordered in _UNORDERED:
            if issubclass(cls, unordered):
                return self._open_unordered(value, unordered)
        if self._with_new_types and (opened := self._open_new_type(value)) is not None:
            return opened
        if cls is slice:
            return "slice", _unnamed([value.start, value.stop, value.step])
        if callable(value):
            return _open_callable(value)
        actor = actor_of(value)
        return None if actor is None else (f"actor {actor.key.value}", [])

    def _open_new_type(self, value: Any) -> _Opened | None:
        cls = type(value)
        if issubclass(cls, FROZEN_DICTS):
            return self._open_unordered(value, *FROZEN_DICTS)
        if cls in TEMPLATES:
            return "template", _unnamed([value.strings, value.values])
        return (f"sentinel {value.__name__}", []) if cls in SENTINELS else None

    def _open_unordered(self, value: Any, base: Any) -> _Opened:
        size = base.__len__(value)
        text = f"{{{size}}}"
        if size > _MAX_ITEMS or not self._opens_sets:
            return text, []
        if base in DICTS:
            entries = list(base.items(value))
        else:
            entries = [(member,) for member in list(base.__iter__(value))]
        sorter = _Walk(
            self._opaque,
            _MAX_SORT_VALUES,
            opens_sets=False,
            with_generated=self._with_generated,
            with_new_types=self._with_new_types,
        )
        entries.sort(key=lambda entry: sorter.text_of([entry[0]]))
        return text, _unnamed(part for entry in entries for part in entry)


def leaf_text(value: Any) -> str | None:
    """Return a stable text for a simple value, such as a number, a string or a date; None for any other value."""
    cls = type(value)
    if cls is str:
        return f"{len(value)}'{value[:_MAX_TEXT]}"
    if value is None or cls is bool or cls is range:
        return repr(value)
    if not issubclass(cls, _LEAVES):
        return None
    if issubclass(cls, Enum):
        return leaf_text(value._value_) or value._name_
    if issubclass(cls, int):
        return hex(value)  # `str` refuses very long numbers
    if issubclass(cls, float):
        return float.__repr__(value)
    if issubclass(cls, str):
        return leaf_text(str.__str__(value))
    if issubclass(cls, (bytes, bytearray)):
        return f"{len(value)}b{value[:_MAX_TEXT].hex()}"
    return str(value)


_LEAVES = (int, float, Enum, str, bytes, bytearray, PurePath, *TEXT_TYPES)


def _unnamed(values: Iterable[object]) -> list[_Part]:
    return [("", value) for value in values]


def _open_sequence(value: object, base: Any) -> _Opened:
    items = list(islice(base.__iter__(value), _MAX_ITEMS))  # in one go, since a step's thread may change it
    return f"[{base.__len__(value)}]", _unnamed(items)


def _open_record(record: object, layout: Layout, ignored: Container[str]) -> _Opened:
    """Split a record, such as a dataclass instance, into the parts that go into the digest of a step's data.

    Returns:
        A text that stands for the record itself; and the record's fields as (name, value) pairs. The text omits the
            name of the record's class, so that the class may be renamed. Fields that are in `ignored`, or have their
            default value, are left out.
    """
    attributes = layout.attributes_of(record)
    parts = []
    for name, default in layout.defaults.items():
        value = attributes.get(name, default)
        if value is default or name in ignored:
            continue
        if default is MISSING or not _equals_default(value, default):
            parts.append((name, value))
    # The names show which record of a list has a field. Opaque fields must leave no trace, so only leaves are named.
    names = [name for name, value in parts if value is None or issubclass(type(value), _LEAVES)]
    return f"({' '.join(names)})", parts


def _equals_default(value: Any, default: Any) -> bool:
    if type(value) is not type(default):
        return False
    if type(value) in _SEQUENCES or type(value) in _UNORDERED or type(value) in FROZEN_DICTS:
        return not value and not default
    text = leaf_text(value)
    return text is not None and text == leaf_text(default)


def _open_callable(value: Any) -> _Opened | None:
    value = _unwrapped(value)
    cls = type(value)
    if cls is FunctionType:
        return f"def {value.__name__}", _variables_of(value) if _is_nested(value) else []
    if cls is MethodType:
        function = _unwrapped(value.__func__)
        name = function.__name__ if type(function) is FunctionType else ""
        return f"def {name}", _unnamed([value.__self__])
    if cls is BuiltinFunctionType:
        return f"def {value.__name__}", []
    if cls is partial:
        return "partial", _unnamed([value.func, value.args, value.keywords])
    if issubclass(cls, type):
        return f"class {value.__name__}", []
    return None


def _unwrapped(function: Any) -> Any:
    """Return the original function behind any decorators, by following `__wrapped__`.

    A step is identified by that function, so a deploy that adds a decorator does not change the step's digest.
    """
    for _ in range(_MAX_WRAPPERS):
        if type(function) is MethodType:
            break
        if type(function) is FunctionType:
            inner = function.__dict__.get("__wrapped__")
        else:
            inner = inspect.getattr_static(function, "__wrapped__", None)
        if not callable(inner):
            break
        function = inner
    return function


def _is_nested(function: FunctionType) -> bool:
    """Return whether a function is a lambda or an inner function.

    The default arguments of such a function count as a step's data, which a replay compares with the saved row. The
    default arguments of any other function count as code, and are not compared.
    """
    return "<" in function.__qualname__


def _variables_of(function: FunctionType) -> list[_Part]:
    values = list(function.__defaults__ or ())
    values += (function.__kwdefaults__ or {}).values()
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            values.append(cell.cell_contents)
    return _unnamed(values)
