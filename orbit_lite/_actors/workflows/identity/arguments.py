"""Describes what a step does, in texts that are the same in every process. `history` compares them with saved ones."""

from __future__ import annotations

import enum
import sys
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from functools import lru_cache
from hashlib import sha256
from itertools import chain, islice
from types import FunctionType, MemberDescriptorType, SimpleNamespace
from typing import Any, cast
from uuid import UUID

from orbit_lite._actors.proxy import Proxy
from orbit_lite._actors.workflows.history import Request
from orbit_lite._actors.workflows.identity.functions import CallSite, name_of, signs_of
from orbit_lite._actors.workflows.identity.origins import Caller
from orbit_lite._actors.workflows.loop import WorkflowLoop
from orbit_lite._values.fields import fields_of, is_record
from orbit_lite._values.texts import TEXTS
from orbit_lite.model import AddressableReference

#: Levels of an argument that `StepRow.digest` covers.
_DEPTH = 7
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_GROUPS = (list, tuple, dict, set, frozenset, deque)
#: Of an object that is no value, and may lead to the whole process: the items of each collection, and all parts.
_OBJECT_ITEMS, _OBJECT_PARTS = 32, 128
#: Entries of `StepRow.fields` for values. Those nearest to the top have their own, and the others share one.
_MOST_FIELDS = 128
#: Up to here equal numbers are one object, so they show no origin.
_SHARED_INT = 1024
#: Packages whose objects hold no data of a step.
_MACHINERY = (sys.stdlib_module_names - {"types", "argparse", "email", "urllib"}) | {"orbit_lite"}

#: A field's path, its text, and the mutable objects that hold it, by their ids.
_Leaf = tuple[str, str, dict[int, object]]


def describe(
    request: Request,
    function: Any,
    args: Sequence[Any],
    named: Mapping[str, Any],
    *,
    instance: object,
    seen: Any,
    site: CallSite,
) -> None:
    """Set what `StepRow` says of a step. instance: the actor, whose attributes are no values. seen: see `_Walk`."""
    parts = [*args] if _SCALARS.issuperset(map(type, args)) else _plain(args, _DEPTH)
    plain = repr([parts, _plain(named, _DEPTH) if named else []])
    request.digest, has_objects = _digest(plain), "Ellipsis" in plain
    if not has_objects and type(function) is FunctionType and not (function.__closure__ or function.__defaults__):
        request.hint, request.function = _name_digest(name_of(function)), signs_of(request.name, function, "", site)
        return
    functions = [function, args[0]] if args and callable(args[0]) else [function]  # `transact` gets a function
    walk, hint = _Walk(instance, seen), [*map(name_of, functions)]
    if has_objects:
        for name, one in (*enumerate(args), *named.items()):
            if type(one) not in _SCALARS:
                walk.add(one, str(name))
        request.values = _digest(repr(sorted(walk.values)))
    if (actor := _actor_of(getattr(function, "__self__", None))) is not None:
        request.target = _digest(str(actor.key.value))
        hint.append(actor.addressable_type)  # a type may be renamed
    else:
        for one in functions:
            walk.add_bound(one)
    request.function = signs_of(request.name, functions[-1], "" if actor is None else actor.addressable_type, site)
    if walk.leaves:
        texts, request.holders = defaultdict(list), defaultdict(dict)
        paths = {path for path, _, holders in walk.leaves if not holders}
        rest = {*sorted(paths, key=lambda path: (path.count("."), path))[_MOST_FIELDS:]}
        for path, text, holders in walk.leaves:
            texts[entry := "..." if path in rest else path].append(path + text if path in rest else text)
            request.holders[entry] |= holders
        request.fields = {path: _digest(repr(sorted(texts[path])))[:8] for path in sorted(texts)}
        caller = Caller(cast(WorkflowLoop, request.future.get_loop()), instance)
        request.place, request.origins = caller.place, caller.origins(request.name, function, walk.given)
        if "" in request.origins:
            request.origins[""] = _digest(request.origins[""])
        else:
            request.marks = [*filter(None, (_marks(path, one, caller.variables) for path, one in walk.objects.items()))]
        hint += sorted(walk.labels)
    request.hint = _digest(" ".join(hint))


def _digest(text: str) -> str:
    return sha256(text.encode(errors="backslashreplace")).digest()[:6].hex()  # PyPy's `hexdigest` is slow


_name_digest = lru_cache(1024)(_digest)


def _actor_of(value: Any) -> AddressableReference | None:
    """Return the actor of a proxy or an ActorRef."""
    if isinstance(value, Proxy):
        return value._reference
    return getattr(value, "reference", None) if hasattr(type(value), "_caller") else None


def _plain(value: object, depth: int) -> object:
    """Return the part of an argument that stays the same when a class gains a field."""
    if isinstance(value, enum.Enum):
        value = value.value
    if type(value) in _SCALARS:
        return value
    if depth and isinstance(value, list | tuple):
        return [item if type(item) in _SCALARS else _plain(item, depth - 1) for item in value]
    if isinstance(value, UUID | Decimal | date | time | timedelta):
        return str(value)
    if depth and isinstance(value, dict | set | frozenset):
        items = value.items() if isinstance(value, dict) else value
        return sorted(repr(_plain(item, depth - 1)) for item in items)
    return ...


class _Walk:
    """Finds the fields inside arguments. The items of a collection share their paths.

    values: the fields of collections and records.
    seen: by id, the other objects with their fields as the replay has first met them, since steps may change them.
    labels: the texts and closed-over values that seldom change by themselves, as they are now.
    """

    def __init__(self, instance: object, seen: dict[int, tuple[object, list[_Leaf]]]) -> None:
        self.leaves: list[_Leaf] = []
        self.values: list[tuple[str, str]] = []
        self.labels: list[str] = []
        self.objects: dict[str, object] = {}  # by path
        self.given: dict[str, object] = {}  # by path, the arguments, the variables of closures, and their fields
        self._instance, self._seen = instance, seen

    def add(self, value: Any, path: str, place: str = "", above: tuple[int, ...] = ()) -> None:
        """Add an argument, or a part of it. place: its indexes and keys."""
        is_shared = value is None or (isinstance(value, int) and value <= _SHARED_INT)
        if not place and not is_shared:
            self.given[path] = value
        if (text := _text(value)) is not None:
            self.leaves.append((path, place + text, {}))
            self.values.append((path, place + text))
        elif isinstance(value, FunctionType) and not above:
            self.add_bound(value)
        elif id(value) not in above:
            is_value = isinstance(value, list | tuple | dict | set | frozenset | deque | SimpleNamespace) or (
                is_record(type(value))
                and all(value is not one for one in (self._instance, *getattr(self._instance, "__dict__", {}).values()))
            )
            if not is_value:
                self._add_object(value, path, place)
                return
            self.leaves.append((path, place + _class_of(value), {}))
            for name, key, item in _parts(value, None):
                self.add(item, path + name, place + key, (*above, id(value)))

    def add_bound(self, function: Any) -> None:
        """Add the object of a method, or the defaults and variables of a nested function."""
        if not isinstance(function, FunctionType):
            self._add_object(getattr(function, "__self__", function), "self", "")
        elif "<" in function.__qualname__:
            self._add_variable("defaults", function.__defaults__, function, is_label=True)
            for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
                with suppress(ValueError):  # the variable has no value yet
                    is_counter = function.__name__ != "<lambda>" and isinstance(cell.cell_contents, int | float)
                    self._add_variable(name, cell.cell_contents, cell, is_label=not is_counter)

    def _add_variable(self, name: str, value: object, holder: object, *, is_label: bool) -> None:
        if (text := _text(value)) is None:
            self._add_object(value, name, "")
        elif value is not None:
            self.given[name] = value
            self.leaves.append((name, text, {id(holder): holder}))
            self.labels += [text] * is_label

    def _add_object(self, value: Any, path: str, place: str) -> None:
        if value is self._instance:
            return
        if not place:
            self.given |= {path: value} | {path + name: one for name, _, one in _parts(value, 0) if type(one) is str}
        if id(value) not in self._seen:
            self._seen[id(value)] = value, self._inside(value)
        self.objects[path], leaves = self._seen[id(value)]
        self.leaves += [(path + name, place + text, holders) for name, text, holders in leaves]
        if value.__class__.__hash__ not in (None, object.__hash__):
            self.labels += [text for _, text, _ in leaves]
        else:
            self.labels += [f"{name}={one}" for name, _, one in _parts(value, 0) if type(one) in (str, UUID)]

    def _inside(self, value: object) -> list[_Leaf]:
        leaves: list[_Leaf] = []
        parts = [("", "", value, dict[int, object]())]
        for path, place, part, holders in islice(parts, _OBJECT_PARTS):
            if (text := _text(part)) is not None:
                leaves.append((path, _digest(place + text), holders))
            elif part is not self._instance and id(part) not in holders:
                # The texts in an object without methods are data, wherever it lives.
                own, is_data = holders | {id(part): part}, not _has_methods(cast(Any, type(part)))
                leaves += [(path, place + kind, own)] if (kind := _class_of(part)) else []
                for name, key, item in _parts(part, _OBJECT_ITEMS):
                    parts.append((path + name, place + key, item, holders if is_data and type(item) is str else own))
        return leaves


def _text(value: Any) -> str | None:
    """Return the text of a value that has no parts."""
    if (plain := _plain(value, 0)) is not ...:
        return repr(plain)
    if isinstance(value, (str, int, float, enum.Enum, *TEXTS)):
        return repr(str(value))
    return None if (actor := _actor_of(value)) is None else repr(str(actor.key.value))


def _class_of(value: object) -> str:
    """Return the name of a class or of an object's class, unless that is machinery."""
    cls = value if isinstance(value, type) else type(value)
    return "" if cls.__module__.partition(".")[0] in _MACHINERY else cls.__name__


def _parts(value: Any, most: int | None) -> list[tuple[str, str, object]]:
    """Return the attributes or so many items of a value, each with what it adds to a path and to a place."""
    cls = type(value)
    if isinstance(value, dict):
        return [("", f"{_text(key) or _plain(key, _DEPTH)}:", item) for key, item in [*islice(value.items(), most)]]
    if isinstance(value, set | frozenset):
        if most is None:
            return [("", "", item) for item in value]
        return [("", "", repr(_plain({*value}, 2)))] if len(value) <= most else []  # in one part, as its order differs
    if isinstance(value, list | tuple | deque):
        return [("", f"{index}:", item) for index, item in enumerate([*islice(value, most)])]
    if is_record(cls):
        return [(f".{field.name}", "", getattr(value, field.name, None)) for field in fields_of(cls)]
    if isinstance(value, type) or not _class_of(value):
        return []
    slots = [name for base in cls.__mro__ for name, one in vars(base).items() if type(one) is MemberDescriptorType]
    found = {name: getattr(value, name, None) for name in slots} | getattr(value, "__dict__", {})
    return [(f".{name}", "", item) for name, item in found.items() if name != "__dict__"]


@lru_cache(256)
def _has_methods(cls: type) -> bool:
    return any(callable(one) and name[0] != "_" for base in cls.__mro__ for name, one in vars(base).items())


def _marks(path: str, value: object, variables: dict[str, Any]) -> list[str]:
    """Return the paths of the constructor's arguments that tell an object from all of its class that the code sees."""
    if (code := getattr(type(value).__init__, "__code__", None)) is None:
        return []
    groups = [one.values() if type(one) is dict else one for one in variables.values() if type(one) in _GROUPS]
    near = chain(variables.values(), *([*islice(group, _OBJECT_ITEMS)] for group in groups))
    peers = [one for one in near if type(one) is type(value) and one is not value]
    given = [(name, _text(one)) for name, _, one in _parts(value, 0) if peers and name.lstrip("._") in code.co_varnames]
    return [path + name for name, text in given if all(_text(getattr(one, name[1:], None)) != text for one in peers)]
