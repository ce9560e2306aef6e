"""Saves a step's exception in the step's row, and rebuilds it, so that the workflow sees the same in every replay.

The workflow gets the rebuilt exception even the first time. The saved form is the form in which an exception travels to
a caller, plus one attribute with what only a workflow gets: the exception's text, the exceptions nested in it, and the
numbers in the objects that cannot be saved. The texts in those objects are not saved, since they may be secrets.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cache
from typing import Any, Final, NoReturn

from orbit_lite.actors.raised import Cut, read_exception, values_of, write_exception
from orbit_lite.actors.runs.problems import exception_name
from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workflows.replay.exception_classes import Reader, importable_names, locate_classes
from orbit_lite.errors import quote

#: The name of the extra attribute with what only a workflow gets.
_MORE: Final = "__workflow__"
#: The most characters for an exception's values. The exceptions nested in it may take as many again.
_MAX_SIZE: Final = 64_000
#: The most characters of an exception's text.
_MAX_TEXT: Final = 8_000
#: The most levels of nested exceptions.
_MAX_DEPTH: Final = 6
#: How many of an exception's notes are saved.
_MAX_NOTES: Final = 10
#: The most characters of each note.
_MAX_NOTE: Final = 1_000
#: The most characters of a row's `problem`.
_MAX_PROBLEM: Final = 500

#: An exception as `write_exception` has it, parsed: the name of a class, the `args`, and the attributes.
_Saved = list[Any]
#: What is saved of a value that cannot travel: an exception, or else the numbers among its attributes.
_Part = _Saved | dict[str, object]


# ---------------------------------------------------------------- writing


def texts_of(error: BaseException) -> tuple[str, str]:
    """Return a short description of an exception and its JSON form, for `StepRow.problem` and `StepRow.error`."""
    problem = quote(_with_name(type(error).__name__, _text_of(error)), _MAX_PROBLEM)
    if not isinstance(error, Exception):
        return problem, ""
    return problem, json.dumps(_write(error, ()), separators=(",", ":"))


def _text_of(error: BaseException) -> str:
    with suppress(Exception):
        return str(error)
    return ""


def _with_name(class_name: str, text: str) -> str:
    return f"{class_name}: {text}".removesuffix(": ")


def _write(error: Exception, outer: tuple[int, ...]) -> _Saved:
    """Convert an exception, with the exceptions nested in it, to the JSON value that its step's row saves.

    Args:
        error: the exception.
        outer: the ids of the exceptions that contain `error`, to stop at cycles and at the depth limit.
    """
    path = (*outer, id(error))
    room = _MAX_SIZE

    def write_part(value: object) -> _Part:
        nonlocal room
        if isinstance(value, Exception) and id(value) not in path and len(path) < _MAX_DEPTH and room > 0:
            inner = _write(value, path)
            room -= len(json.dumps(inner))
            return inner
        return _numbers_in(value)

    saved: _Saved = json.loads(write_exception(error, Exception, _MAX_SIZE // len(path)) or '["Exception",[],{}]')
    attributes = saved[2]
    forms = attributes.get("__forms__", {})
    parts: dict[str, _Part] = {}
    for key, value in values_of(error).items():
        if forms.get(key) == "cut" or type(value) is Cut:
            parts[key] = write_part(value)
    link = "__cause__" if error.__suppress_context__ else "__context__"
    cause = write_part(getattr(error, link))
    if isinstance(cause, list):
        parts[link] = cause
    members = error.exceptions if isinstance(error, ExceptionGroup) else ()
    attributes[_MORE] = {
        "class": type(error).__name__,
        "text": _text_of(error)[:_MAX_TEXT],
        "importable": importable_names(type(error)),
        "parts": parts,
        "members": [write_part(member) for member in members],
        "notes": [quote(str(note), _MAX_NOTE) for note in getattr(error, "__notes__", ())[:_MAX_NOTES]],
    }
    return saved


def _numbers_in(value: object) -> dict[str, object]:
    """Return the public attributes of an object that are None, or numbers that every JSON parser reads exactly."""
    numbers: dict[str, object] = {}
    for name, item in getattr(value, "__dict__", {}).items():
        if name.startswith("_"):
            continue
        if item is None or (isinstance(item, int | float) and abs(item) < 2**53):
            numbers[name] = item
    return numbers


# ---------------------------------------------------------------- reading


class _Unsaved:
    """A placeholder for an exception's value that could not be saved.

    Any use raises Misuse, except reading one of the value's numeric attributes, which were saved.
    """

    def __init__(self, name: str, numbers: dict[str, Any]) -> None:
        vars(self).update(numbers, _name=name)

    def _refuse(self, *_: object) -> NoReturn:
        raise _not_saved(self._name)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        raise _not_saved(f"{self._name}.{name}")

    def __repr__(self) -> str:
        return f"<{self._name}, which was not saved>"

    __str__ = __format__ = __bool__ = __len__ = __iter__ = __getitem__ = __call__ = __int__ = __float__ = _refuse
    __eq__ = __hash__ = __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __contains__ = _refuse


def _not_saved(name: str) -> Misuse:
    return Misuse(
        f"`{name}` was not saved with the step's exception, since it is too large or no JSON: annotate the "
        "attribute, or catch the exception in the step"
    )


def exception_in(row: StepRow, reader: Reader) -> BaseException:
    """Rebuild the exception of a failed step from its row. Raises ClassMoved if its class has moved."""
    saved = json.loads(row.error or '["",[],{}]')
    error = _read(saved, reader) if _MORE in saved[2] else _read_old(saved, row, reader)
    if isinstance(error, StopIteration):  # a future refuses StopIteration as its exception
        return RuntimeError(row.problem)
    return error


def _read_old(saved: _Saved, row: StepRow, reader: Reader) -> BaseException:
    """Rebuild an exception that release 0.2.0 has saved, in the form in which that release gave it to the workflow."""
    locate_classes(saved[2], None, reader)
    error = read_exception(json.dumps(saved), [Exception]) or Exception(row.problem)
    if exception_name(row) != type(error).__name__:
        object.__setattr__(error, "args", (row.problem,))
    return error if _is_printable(error) else _with_text(error, row.problem.partition(": ")[2])


def _read(saved: _Saved, reader: Reader) -> BaseException:
    """Rebuild an exception from the JSON value that `_write` has returned. Raises ClassMoved if its class has moved."""
    attributes = saved[2]
    more = attributes.pop(_MORE)
    class_name = locate_classes(attributes, more.get("importable"), reader) or more["class"]
    text = more["text"]
    members = more["members"]
    error = read_exception(json.dumps(saved), [Exception]) or Exception()
    if members and all(isinstance(member, list) for member in members):
        # All its members are Exceptions, so this makes an ExceptionGroup.
        error = BaseExceptionGroup(attributes.get("message", text), [_read(member, reader) for member in members])
    elif class_name != type(error).__name__:  # to a base class, the args mean nothing
        text = _with_name(class_name, text)
        object.__setattr__(error, "args", (text,))

    for key, part in more["parts"].items():
        _restore_part(error, class_name, key, part, reader)
    vars(error).pop("__notes__", None)
    if more["notes"]:
        vars(error)["__notes__"] = more["notes"]

    has_unsaved_values = any(isinstance(part, dict) for part in more["parts"].values())
    if not _is_printable(error) or (has_unsaved_values and not _text_of(error).startswith(text)):
        return _with_text(error, text)
    return error


def _restore_part(error: BaseException, class_name: str, key: str, part: _Part, reader: Reader) -> None:
    """Put a nested exception, or the placeholder for an unsaved value, back into a rebuilt exception.

    Args:
        class_name: the name of the class that the step has raised. `error` may be of a base class.
        key: the name of an attribute, or an index into `args`.
        part: a saved exception, or the numeric attributes of an unsaved value.
    """
    is_argument = key.isdigit()
    value: object
    if isinstance(part, list):
        value = _read(part, reader)
    else:
        value = _Unsaved(f"{class_name}.args[{key}]" if is_argument else f"{class_name}.{key}", part)

    if not is_argument:
        with suppress(AttributeError):  # it is read-only
            object.__setattr__(error, key, value)
    elif class_name == type(error).__name__:
        index = int(key)
        object.__setattr__(error, "args", (*error.args[:index], value, *error.args[index + 1 :]))


def _is_printable(error: BaseException) -> bool:
    """Return whether `str` and `repr` work on a rebuilt exception.

    They may fail because saving changes values: a named tuple comes back as a plain tuple.
    """
    with suppress(Exception):
        str(error)
        repr(error)
        return True
    return False


def _with_text(error: BaseException, text: str) -> BaseException:
    """Return a copy of an exception for which `str` returns `text`.

    This is for a rebuilt exception whose own `__str__` needs values that could not be saved.
    """
    base: type = error.__class__
    cls = _subclass_with_text(base)
    copy = cls.__new__(cls, *error.args)
    for name in (*values_of(error), "args", "__cause__", "__context__"):
        with suppress(AttributeError, TypeError):
            object.__setattr__(copy, name, getattr(error, name))
    vars(copy).update(vars(error), __text__=text)
    return copy


@cache
def _subclass_with_text(cls: type) -> type[BaseException]:
    def text(error: BaseException) -> str:
        return str(vars(error).get("__text__", ""))

    def representation(error: Any) -> str:
        with suppress(Exception):
            return str(super(subclass, error).__repr__())
        return f"{cls.__name__}({text(error)!r})"

    subclass: type[BaseException] = type(cls.__name__, (cls,), {"__str__": text, "__repr__": representation})
    return subclass
