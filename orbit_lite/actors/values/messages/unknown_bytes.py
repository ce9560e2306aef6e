"""Keeps the unknown fields and extensions of a message's bytes, for which protobuf's JSON has no room.

They become a note on the JSON of the message that has them, and every release ignores a note that it does not know.
A reader decodes them into the message, so a class that has gained such a field gets its value.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import betterproto.lib.google.protobuf as pb

from orbit_lite.actors.model.unknown_fields import UNKNOWN_FIELDS, has_unknown, unknown_of
from orbit_lite.actors.values.base import Run
from orbit_lite.actors.values.changes.stamps import on_doubt
from orbit_lite.actors.values.fields import is_message
from orbit_lite.actors.values.messages.oneofs import two_members
from orbit_lite.actors.values.messages.schema import visit
from orbit_lite.actors.values.notes import noted
from orbit_lite.codec._json.messages import LIMITS, class_of_url, known_class
from orbit_lite.codec._json.tables import table_of
from orbit_lite.codec.binary import decode, decode_into, encode
from orbit_lite.codec.plan import FieldPlan, plan_of, raw_state
from orbit_lite.codec.wire import split_fields

#: The attribute of a run's message that names the fields which were unknown when the message was saved.
_KNOWN_LATER: Final = "__orbit_known_later__"


def note_unknown_bytes(message: Any, written: Any, run: Run) -> Any:
    """Return a message's JSON, with a note on each message in it that has unknown fields."""
    written = visit(message, written, partial(_note, run))
    if unknown_of(written) is None and has_unknown(written):
        return noted(written, {UNKNOWN_FIELDS: ""}, run)  # so a reader need not search other messages for notes
    return written


def add_unknown_bytes(message: Any, value: Any, run: Run) -> None:
    """Decode the unknown fields that are noted in JSON into the message that was loaded from it. Raises DecodeError."""
    visit(message, value, partial(_add, run))


def fields_known_later(message: Any) -> frozenset[str]:
    """Return the fields of a message that a run has saved as unknown, and that its class has gained since."""
    names: frozenset[str] = raw_state(message).get(_KNOWN_LATER, frozenset())
    return names


def _note(run: Run, message: Any, written: Any) -> Any:
    if not is_message(type(message)):
        return written
    special = table_of(type(message)).special
    if special is pb.Any and "@type" in written:
        return _visit_content(_content_of(message), written, partial(_note, run))
    if special is not None or not message._unknown_fields:
        return written
    return noted(written, {UNKNOWN_FIELDS: b64encode(message._unknown_fields).decode()}, run)


def _add(run: Run, message: Any, value: Any) -> Any:
    if type(value) is dict and "@type" not in value:  # it has no note, and is no Any
        return value
    special = table_of(type(message)).special
    if special is pb.Any and "@type" in value and has_unknown(value):
        content = _content_of(message)
        _visit_content(content, value, partial(_add, run))
        message.value = encode(content)
    elif special is None and (unknown := unknown_of(value)):
        _merge(message, b64decode(unknown, validate=True), run)
    return value


def _content_of(packed: Any) -> Any:
    return decode(class_of_url(packed.type_url, known_class, ""), packed.value, limits=LIMITS)


def _visit_content(content: Any, value: dict[str, Any], replace: Callable[[Any, Any], Any]) -> Any:
    """Visit the content of an Any, whose JSON is `value`."""
    if table_of(type(content)).special is None:
        return visit(content, value, replace)
    value["value"] = visit(content, value["value"], replace)
    return value


def _merge(message: Any, data: bytes, run: Run) -> None:
    plan = plan_of(type(message))
    numbers = _numbers_in(data)
    declared = [field for field in plan.fields if field.number in numbers]
    if not declared:  # there is nothing to decode
        raw_state(message)["_unknown_fields"] = message._unknown_fields + data
        return
    known = _fitting(declared, message, data)
    for field in known:
        rival = message._group_current[field.oneof] if field.oneof else None
        if rival not in (None, field.name):  # a node that did not know the field has set that member later
            on_doubt.get()(two_members(plan.cls, plan.by_name[rival], field))
            data = _without(field, data)
        elif field.kind != "enum":  # a closed enum may have both known and unknown values
            _clear(message, field)
    decode_into(message, data)
    if known and run.is_for_work:
        raw_state(message)[_KNOWN_LATER] = frozenset(field.name for field in known)


def _fitting(fields: list[FieldPlan], message: Any, data: bytes) -> list[FieldPlan]:
    """Return those of a message's fields to which the encoded fields in `data` give a value."""
    misfits = _numbers_in(decode(type(message), encode(message) + data, limits=LIMITS)._unknown_fields)
    return [field for field in fields if field.number not in misfits]


def _numbers_in(data: bytes) -> set[int]:
    return {tag >> 3 for tag, _, _ in split_fields(data, LIMITS.max_depth)}


def _without(field: FieldPlan, data: bytes) -> bytes:
    parts = split_fields(data, LIMITS.max_depth)
    return b"".join(head + body for tag, head, body in parts if tag >> 3 != field.number)


def _clear(message: Any, field: FieldPlan) -> None:
    """Unset a field. If saved JSON also has it by name, a state has kept that from the message that this replaced."""
    state = raw_state(message)
    _, blank = plan_of(type(message)).new()
    state.pop(field.name, None)
    if field.name in blank:
        state[field.name] = blank[field.name]
