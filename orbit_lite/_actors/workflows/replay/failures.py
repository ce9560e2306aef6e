"""The exception of a step, as its workflow sees it: read from the row, the first time as in every replay.

It is saved as it would travel to a caller, with one more attribute for what only a workflow gets: its text, the
exceptions in it, and the numbers in the objects that cannot be saved. Their texts stay out, since they may be secrets.
"""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import suppress
from functools import cache
from typing import Any, NoReturn

from orbit_lite._actors.raised import Cut, read_exception, values_of, write_exception
from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.workflows.replay.exception_classes import Reader, importable_names, locate_classes
from orbit_lite.errors import quote

_MORE = "__workflow__"
#: Characters for an exception's values, for its text, and for the exceptions in it.
_LONGEST = 64_000
#: Levels of exceptions in exceptions.
_DEPTH = 6


class _Unsaved:
    """Stands for a value that was not saved. Each use raises Misuse, except that of its saved numbers."""

    def __init__(self, name: str, numbers: dict[str, Any]) -> None:
        vars(self).update(numbers, _name=name)

    def _refuse(self, *_: object) -> NoReturn:
        raise Misuse(
            f"`{self._name}` was not saved with the step's exception, since it is too large or no JSON: annotate the "
            "attribute, or catch the exception in the step"
        )

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        _Unsaved(f"{self._name}.{name}", {})._refuse()

    def __repr__(self) -> str:
        return f"<{self._name}, which was not saved>"

    __str__ = __format__ = __bool__ = __len__ = __iter__ = __getitem__ = __call__ = __int__ = __float__ = _refuse
    __eq__ = __hash__ = __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __contains__ = _refuse


def texts_of(error: BaseException) -> tuple[str, str]:
    """Return an exception as the `problem` and the `error` of a StepRow."""
    problem = quote(f"{type(error).__name__}: {_text(error)}".removesuffix(": "), 500)
    return problem, json.dumps(_written(error, ()), separators=(",", ":")) if isinstance(error, Exception) else ""


def _text(error: BaseException) -> str:
    with suppress(Exception):
        return str(error)
    return ""


def _written(error: Exception, outer: tuple[int, ...]) -> Any:
    """outer: the ids of the exceptions that contain it."""
    outer, room = (*outer, id(error)), _LONGEST

    def part(value: object) -> Any:
        nonlocal room
        if isinstance(value, Exception) and id(value) not in outer and len(outer) < _DEPTH and room > 0:
            room -= len(json.dumps(inner := _written(value, outer)))
            return inner
        public = ((name, item) for name, item in getattr(value, "__dict__", {}).items() if not name.startswith("_"))
        return {
            name: item for name, item in public if item is None or (isinstance(item, int | float) and abs(item) < 2**53)
        }

    saved = json.loads(write_exception(error, Exception, _LONGEST // len(outer)) or '["Exception",[],{}]')
    values, forms = values_of(error), saved[2].get("__forms__", {})
    more: dict[str, Any] = {"class": type(error).__name__, "text": _text(error)[: _LONGEST // 8]}
    parts = {key: part(value) for key, value in values.items() if forms.get(key) == "cut" or type(value) is Cut}
    link = "__cause__" if error.__suppress_context__ else "__context__"
    if isinstance(cause := part(getattr(error, link)), list):
        parts[link] = cause
    members = [part(one) for one in error.exceptions] if isinstance(error, ExceptionGroup) else []
    notes = [quote(str(note), 1000) for note in getattr(error, "__notes__", ())[:10]]
    more["importable"] = importable_names(type(error))
    saved[2][_MORE] = {**more, "parts": parts, "members": members, "notes": notes}
    return saved


def exception_in(row: StepRow, reader: Reader) -> BaseException:
    """Return the exception of a failed step. Raises ClassMoved."""
    saved = json.loads(row.error or '["",[],{}]')
    if _MORE in saved[2]:
        error = _read(saved, reader)
    else:  # as release 0.2.0 has shown it
        locate_classes(saved[2], None, reader)
        error = read_exception(json.dumps(saved), [Exception]) or Exception(row.problem)
        if row.problem.partition(":")[0] != type(error).__name__:
            object.__setattr__(error, "args", (row.problem,))
    return RuntimeError(row.problem) if isinstance(error, StopIteration) else error


def _read(saved: Any, reader: Reader) -> Any:
    more = saved[2].pop(_MORE)
    name, text, parts = more["class"], more["text"], more["parts"]
    renamed = locate_classes(saved[2], more.get("importable"), reader)
    name = renamed or name
    error: Any = read_exception(json.dumps(saved), [Exception]) or Exception()
    if more["members"] and all(isinstance(one, list) for one in more["members"]):
        error = ExceptionGroup(saved[2].get("message", text), [_read(member, reader) for member in more["members"]])
    elif name != type(error).__name__:  # to a base class, the args mean nothing
        object.__setattr__(error, "args", (text := f"{name}: {text}".removesuffix(": "),))
    for key, part in parts.items():
        label = f"{name}.args[{key}]" if key.isdigit() else f"{name}.{key}"
        value = _read(part, reader) if isinstance(part, list) else _Unsaved(label, part)
        if not key.isdigit():
            with suppress(AttributeError):  # it is read-only
                object.__setattr__(error, key, value)
        elif name == type(error).__name__:
            object.__setattr__(error, "args", (*error.args[: int(key)], value, *error.args[int(key) + 1 :]))
    vars(error).pop("__notes__", None)
    if more["notes"]:
        vars(error)["__notes__"] = more["notes"]
    if not _text(error).startswith(text) and any(isinstance(part, dict) for part in parts.values()):
        return _with_text(error, text)
    return error


def _with_text(error: Any, text: str) -> Any:
    """Return a copy of an exception that cannot make its text without the values that were not saved."""
    cls = _subclass(error.__class__)
    copy = cls.__new__(cls, *error.args)
    for name in (*values_of(error), "args", "__cause__", "__context__"):
        with suppress(AttributeError, TypeError):
            object.__setattr__(copy, name, getattr(error, name))
    vars(copy).update(vars(error), __text__=text)
    return copy


@cache
def _subclass(cls: Any) -> Any:
    return type(cls.__name__, (cls,), {"__str__": lambda self: vars(self).get("__text__", "")})


class Onsets:
    """The positions at which the exceptions in a workflow's code were first seen."""

    def __init__(self) -> None:
        self._seen: dict[int, tuple[int, BaseException]] = {}
        self._cancelled: int | None = None  # since then, only cancelled tasks have asked for anything

    def note(self, error: BaseException, position: int) -> None:
        """Note an exception that the code gets."""
        self._seen.setdefault(id(error), (position, error))

    def note_request(self, position: int) -> None:
        """Note the exception that the running code handles, if any."""
        if (error := sys.exception()) is None:
            self._cancelled = self._cancelled if self._cancelled == position else None
            return
        self.note(error, position)
        if self._cancelled is None and isinstance(error, asyncio.CancelledError):
            self._cancelled = position

    def note_cancel(self, position: int) -> None:
        """Note that a task gets a cancellation which it has deferred since a position."""
        self._cancelled = min(position, self._cancelled or position)

    def mark(self, run: RunRow, error: BaseException, position: int) -> None:
        """Put into a run's row where the failure began that has ended it at a position."""
        chain, left = dict[int, BaseException](), [error]
        while left:
            if id(one := left.pop()) not in chain:
                chain[id(one)] = one
                left += [inner for inner in (one.__cause__, one.__context__) if inner is not None]
                left += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        last = position if self._cancelled is None else self._cancelled
        run.failed_at = 1 + min([last, *(self._seen[key][0] for key in chain.keys() & self._seen.keys())])
        run.has_timed_out = any(isinstance(one, TimeoutError) for one in chain.values())
