"""Carries an exception to another process, with its class, text, attributes, causes and traceback.

Pickle alone loses causes and traceback, calls `__init__` with the wrong arguments, and fails if one attribute, such as
a socket, cannot be pickled. So each part is pickled separately, and a placeholder replaces a part that cannot be.
"""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType, MemberDescriptorType, SimpleNamespace, TracebackType
from typing import Any, Final

from orbit_lite.actors.workers.pickling import local_name, pack, unpack

#: Levels of exceptions in exceptions.
_MAX_DEPTH: Final = 10
_LINKS: Final = ("__cause__", "__context__", "__suppress_context__")


@dataclass(slots=True)
class PackedError:
    """An exception, split into parts that can be sent to another process.

    Attributes:
        classes: its class and that class's bases, each pickled, as far as that is possible.
        whole: the whole exception pickled, if that keeps its text. Some classes of C extensions allow no other way.
        members: the exceptions in it, if it is an exception group.
        frames: the file, line and function of each frame, the outermost first.
    """

    module: str
    name: str
    text: str
    classes: list[bytes]
    whole: bytes | None
    args: list[PackedError | bytes]
    attributes: dict[str, PackedError | bytes]
    members: list[PackedError]
    frames: list[tuple[str, int, str]]


def pack_error(error: BaseException, outer: tuple[int, ...] = ()) -> PackedError:
    """Split any exception into parts that can be sent to another process.

    Args:
        error: the exception.
        outer: the ids of the exceptions that contain it, to stop at cycles.
    """
    path = (*outer, id(error))

    def pack_part(value: object) -> PackedError | bytes:
        if not isinstance(value, BaseException):
            return _pack_if_possible(value) or pack(_stand_in(value))
        return pack(None) if id(value) in path or len(path) >= _MAX_DEPTH else pack_error(value, path)

    cls = type(error)
    text = _text_of(error)
    whole = None
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    with suppress(Exception):
        data = pack(error)
        if not members and _text_of(unpack(data)) == text:
            whole = data
    return PackedError(
        cls.__module__,
        cls.__qualname__,
        text,
        classes=[*filter(None, (_pack_if_possible(base) for base in cls.__mro__ if issubclass(base, BaseException)))],
        whole=whole,
        args=[pack_part(arg) for arg in ([getattr(error, "message", "")] if members else error.args)],
        attributes={name: pack_part(value) for name, value in _attributes_of(error).items()},
        members=[pack_error(member, path) for member in members],
        frames=[(frame.filename, frame.lineno or 0, frame.name) for frame in traceback.extract_tb(error.__traceback__)],
    )


def _attributes_of(error: BaseException) -> dict[str, object]:
    attributes = dict(vars(error))
    for base in type(error).__mro__:
        for name, member in vars(base).items():
            is_slot = isinstance(member, MemberDescriptorType) and not name.startswith("__")
            if is_slot and getattr(error, name, None) is not None:
                attributes[name] = getattr(error, name)
    for name in _LINKS:
        attributes[name] = getattr(error, name)
    if error.__context__ is error.__cause__:  # else each level of a chain would travel twice
        del attributes["__context__"]
    return attributes


def _pack_if_possible(value: object) -> bytes | None:
    with suppress(Exception):
        return pack(value)
    return None


def _stand_in(value: object) -> SimpleNamespace:
    """Return a placeholder for an object that cannot be pickled, with its numeric attributes, such as a status."""
    attributes = getattr(value, "__dict__", {}).items()
    return SimpleNamespace(**{name: item for name, item in attributes if type(item) in (int, float, bool, type(None))})


def _text_of(error: BaseException) -> str:
    with suppress(Exception):
        return str(error)
    return ""


def unpack_error(packed: PackedError) -> BaseException:
    """Rebuild an exception from the parts into which `pack_error` has split it.

    If this process lacks the exception's class, a stand-in class is derived from a base class that it does have.
    """
    args = tuple(map(_unpack_part, packed.args))
    if packed.members:
        args = (*args, [unpack_error(member) for member in packed.members])
    attributes = {name: _unpack_part(part) for name, part in packed.attributes.items()}
    error: BaseException = Exception(packed.text)
    for error in _candidates(packed, args):
        for name, value in {"args": args, **attributes}.items():
            with suppress(AttributeError, TypeError):  # it is read-only
                object.__setattr__(error, name, value)
        if type(error).__qualname__ == packed.name and _text_of(error) == packed.text:
            break
    return error.with_traceback(_traceback_of(packed.frames))


def _unpack_part(part: PackedError | bytes) -> object:
    if isinstance(part, PackedError):
        return unpack_error(part)
    with suppress(Exception):
        return unpack(part)
    return SimpleNamespace()


def _candidates(packed: PackedError, args: tuple[object, ...]) -> Iterator[BaseException]:
    """Yield possible reconstructions of a packed exception, from the most faithful to the least."""
    if packed.whole is not None:
        with suppress(Exception):
            yield unpack(packed.whole)
    members = {"__module__": local_name(packed.module), "__qualname__": packed.name, "__str__": lambda _: packed.text}
    for data in packed.classes:
        with suppress(Exception):
            cls = unpack(data)
            yield cls.__new__(cls, *args)
            namesake: Any = type(packed.name.rpartition(".")[2], (cls,), members)
            yield namesake.__new__(namesake, *args)


def _traceback_of(frames: list[tuple[str, int, str]]) -> TracebackType | None:
    """Build a real traceback from (file, line, function) entries, so that log handlers and error trackers show it.

    Its frames never run.
    """

    def blank() -> Iterator[None]:
        yield

    trace = None
    for file, line, function in reversed(frames):
        code = blank.__code__.replace(co_filename=file, co_name=function, co_firstlineno=line)
        trace = TracebackType(trace, FunctionType(code, {})().gi_frame, -1, line)  # -1: no columns are known
    return trace
