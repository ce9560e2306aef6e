"""Find the field that caused an encoding or decoding error, after the error, so that the fast path keeps no records."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Any, NoReturn

import betterproto

from orbit_lite.codec.encoder import value_writer
from orbit_lite.codec.errors import EncodeError
from orbit_lite.codec.given import entries_to_send, list_to_send
from orbit_lite.codec.plan import WRITE_ERRORS, FieldPlan, Label, converted, field_states, is_sent, plan_of, raw_state
from orbit_lite.codec.redaction import SECRET_MISFIT, SecretMisfit
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.wire import Fault

#: Errors that the reading functions raise for broken bytes.
READ_ERRORS = (Fault, IndexError, UnicodeDecodeError, struct.error)


def locate(error: Exception, by_tag: Mapping[int, FieldPlan], state: Mapping[str, object], tag: int, pos: int) -> Fault:
    """Convert a decoder's error to a Fault, and put the name of the current field at the front of its path.

    Args:
        by_tag: the fields of the current message.
        state: the fields that have been read so far.
        tag: the last tag that was read.
        pos: where reading stopped.
    """
    if isinstance(error, Fault):
        fault = error
    elif isinstance(error, UnicodeDecodeError):
        fault = Fault(f"not UTF-8: {error.reason}", pos + error.start)
    else:
        fault = Fault("cut off", pos)
    if fault.between:
        fault.between = False
    elif (field := by_tag.get(tag)) is not None:
        value = state.get(field.name)
        fault.path.insert(0, f"{field.name}[{len(value)}]" if isinstance(value, list) else field.name)
        if field.redacted:
            fault.problem = SECRET_MISFIT
    return fault


def raise_explained(message: betterproto.Message, error: Exception) -> NoReturn:
    """Raise an EncodeError that names the field whose value cannot be written.

    Args:
        error: the exception that encoding the message has raised.
    """
    path, reason = (None if isinstance(error, RecursionError) else culprit(message)) or ("", error)
    name = type(message).__name__
    cause = None if isinstance(reason, SecretMisfit) else error  # a traceback would show its text
    raise EncodeError(f"{name}.{path}" if path else name, _sentence(reason)) from cause


def _sentence(error: Exception) -> str:
    if isinstance(error, RecursionError):
        return "nested too deeply to be written, or within itself"
    if isinstance(error, KeyError):
        return f"no field {error}: the instance was not initialised"
    return str(error)


def culprit(message: betterproto.Message) -> tuple[str, Exception] | None:
    """Return the path and the error of the first value in a message that cannot be encoded, or None if all can."""
    try:
        state, fields = field_states(message), plan_of(type(message)).fields
    except WRITE_ERRORS as error:
        return "", error
    for field in fields:
        try:
            if not is_sent(field, state[field.name]):
                if field.required:
                    return field.name, ValueError("the field is required, and is not set")
                continue
            for suffix, value in _values(field, state[field.name]):
                if found := _check(field, value):
                    if field.redacted:  # the path, too, could have a map's key
                        return field.name, SecretMisfit()
                    return f"{field.name}{suffix}{found[0]}", found[1]
        except WRITE_ERRORS as error:
            return field.name, SecretMisfit() if field.redacted else error
    return None


def check_own_values(message: betterproto.Message) -> None:
    """Raise ValueError if a field of the message has a value that cannot be encoded.

    This does not look into sub-messages, and does not check whether required fields are missing.
    """
    state = raw_state(message)
    for field in plan_of(type(message)).held(state):
        if field.kind == "message" or not is_sent(field, state[field.name]):
            continue
        write = value_writer(field)
        try:
            for _, value in _values(field, state[field.name]):
                write(value)
        except WRITE_ERRORS as error:
            raise ValueError(f"{field.name}: {SecretMisfit() if field.redacted else error}") from None


def _values(field: FieldPlan, value: Any) -> Iterator[tuple[str, object]]:
    """Yield each value in a field, together with its suffix for an error's path, such as `[2]` in a list."""
    if field.label is Label.REPEATED:
        for position, item in enumerate(list_to_send(value)):
            yield f"[{position}]", item
    elif field.label is Label.MAP:
        for key, item in entries_to_send(value):
            SCALARS[field.key or ""].write(key)
            yield f"[{key!r}]", item
    else:
        yield "", value


def _check(field: FieldPlan, value: Any) -> tuple[str, Exception] | None:
    """Try to encode one value of a field. Return the path inside the value and the error, or None on success."""
    try:
        if field.kind != "message" or field.cls is None:
            value_writer(field)(value)
            return None
        found = culprit(converted(value, field.cls))
    except WRITE_ERRORS as error:
        return "", error
    return found and (f".{found[0]}" if found[0] else "", found[1])
