"""Tells a true repeat of a transaction with an id from other work under the same id.

The saved result ends with fingerprints. The first stands for the function's name, its arguments, and the plain values
of its closure. A second stands for the place in a call, step or job where `transact` was called. If the library repeats
that code, its arguments may have a new time or uuid, and a refusal would last. So a transaction is a repeat if either
fingerprint matches.

A fingerprint consists of spaces and tabs, which every release reads as space after JSON.
"""

from __future__ import annotations

import re
from binascii import crc32
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial, singledispatch
from hashlib import sha256
from types import FunctionType, MethodType
from typing import Any, Final
from weakref import WeakKeyDictionary

from orbit_lite.actors.call import current_call
from orbit_lite.actors.proxy import Proxy, reference_of
from orbit_lite.actors.store.answers import LASTING
from orbit_lite.actors.values.fields import fields_of, is_message, is_record
from orbit_lite.actors.values.texts import TEXTS
from orbit_lite.actors.workers import worker_step_key
from orbit_lite.errors import IdempotencyKeyReused, quote
from orbit_lite.model import AddressableReference

_BITS: Final = 40
_AS_SPACE: Final = str.maketrans("01", " \t")
#: Matches the number of the attempt in the id of a step or a scheduled call, or of a call that either has caused.
_ATTEMPT: Final = re.compile(r"^([0-9a-f]{32}|@[0-9]+/[0-9]+)/[0-9]+(?=\.|\Z)")
#: For the step that runs in this worker process: how often it has used each id.
_uses_in_worker: Final = WeakKeyDictionary[object, Counter[int]]()
#: For each closure: its latest id, and its plain values when it got that id. Running it may have changed them since.
_first_values: Final = WeakKeyDictionary[FunctionType, tuple[str, list[object]]]()


@singledispatch
def stands_for(value: object) -> object:
    """Return what counts in place of a function or an argument, such as the reference of a proxy's actor."""
    return value


stands_for.register(Proxy, reference_of)


def _as_data(value: object) -> object:
    """Return what counts in place of a value, or `...` if it is no data. `isinstance` would load a lazy object."""
    value = stands_for.dispatch(type(value))(value)
    kind = type(value)
    return value if value is None or issubclass(kind, _DATA) or is_record(kind) or is_message(kind) else ...


class Fingerprints:
    """The fingerprints of one call of `transact` with an id.

    Attributes:
        text: what follows the JSON of the saved result.
    """

    def __init__(self, id: str, function: Callable[..., object], args: Sequence[object]) -> None:
        self._id = id
        self._work = _fingerprint([_function(function, id), _data(args)])
        place = _place(id)
        self._place = _fingerprint(place) if place else ""
        self.text = self._work + self._place

    def check(self, result: str) -> None:
        """Raise IdempotencyKeyReused if other work has saved this result. One without fingerprints fits any work."""
        result = result.removesuffix(LASTING)
        saved = result[len(result.rstrip(" \t")) :]
        if len(saved) not in (_BITS, 2 * _BITS) or saved[:_BITS] == self._work:
            return
        if not self._place or saved[_BITS:] != self._place:
            raise IdempotencyKeyReused(
                f"transaction {quote(self._id)!r} has committed with another function or other arguments: use another "
                "id for other work, and let the function itself make a value that is new in each repeat"
            )


def _fingerprint(value: object) -> str:
    number = int.from_bytes(sha256(ascii(value).encode()).digest()[: _BITS // 8])
    return f"{number:0{_BITS}b}".translate(_AS_SPACE)


def _place(id: str) -> tuple[str, int] | None:
    """Count a use of the id by the running call or step. Return what names this use in all attempts, if anything."""
    call = current_call.get()
    if call is not None and not call.is_over and call.identify():
        name = f"{call.reference} {_ATTEMPT.sub(lambda found: found[1], call.id)}"
        uses = call.nested = call.nested or Counter()
    elif name := (read_key := worker_step_key.get())():
        uses = _uses_in_worker.setdefault(read_key, Counter())
    else:
        return None
    uses[key := crc32(f"transaction {id!a}".encode())] += 1
    return name, uses[key]


def _function(function: Any, id: str) -> object:
    """Describe a function by its name, with its closure, a `partial`'s arguments, and the actor of a proxy's method."""
    function = stands_for(function)
    if isinstance(function, partial):
        return _function(function.func, id), _data(function.args), _data(function.keywords)
    if isinstance(function, MethodType):
        owner = stands_for(function.__self__)
        return _function(function.__func__, id), None if owner is function.__self__ else _data(owner)
    if hasattr(function, "__wrapped__"):
        return _function(function.__wrapped__, id)
    name = getattr(function, "__name__", type(function).__name__)
    if not isinstance(function, FunctionType) or not function.__closure__:
        return name
    known = _first_values.get(function)
    if known is None or known[0] != id:
        known = _first_values[function] = id, _plain_values(function)
    return [name, known[1]] if known[1] else name


def _plain_values(function: FunctionType) -> list[object]:
    """Describe a closure's scalars and proxies. Its containers and objects may be shared, and change at any time."""
    values = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable has no value yet
            values[name] = _as_data(cell.cell_contents)
    return [(name, _data(value)) for name, value in sorted(values.items()) if isinstance(value, _PLAIN)]


def _data(value: Any, around: tuple[int, ...] = ()) -> object:
    """Describe an argument alike in every process. All objects that are no data, such as a client, count as equal.

    Args:
        around: the `id` of each container in which the value lies.
    """
    value = _as_data(value)
    if isinstance(value, Enum):
        value = value.value
    if value is None or isinstance(value, bool):
        return value
    for kind, write in _SCALARS:
        if isinstance(value, kind):
            return kind.__name__, write(value)
    return "..." if id(value) in around else _parts(value, partial(_data, around=(*around, id(value))))


def _parts(value: Any, describe: Callable[[object], object]) -> object:
    if is_message(type(value)):
        return bytes(value)
    if is_record(type(value)):
        value = {field.name: getattr(value, field.name, None) for field in fields_of(type(value))}
    if isinstance(value, dict):
        return sorted(ascii((describe(key), describe(item))) for key, item in value.items())
    if isinstance(value, set | frozenset):
        return sorted(ascii(describe(item)) for item in value)
    return list(map(describe, value)) if isinstance(value, list | tuple) else "..."


_SCALARS: Final[Sequence[tuple[type, Callable[[Any], str]]]] = (
    (str, str.__str__),
    (int, hex),
    (float, float.hex),
    *((kind, write) for kind, (write, _) in TEXTS.items()),
)
_PLAIN: Final = (Enum, AddressableReference, *(kind for kind, _ in _SCALARS))
_DATA: Final = (*_PLAIN, dict, set, frozenset, list, tuple)
