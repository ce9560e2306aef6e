"""Writes and reads a message as protobuf's JSON, with two additions that saved values need.

- A saved message may have fields that its class lacks, at any depth. A state keeps these fields.
- Protobuf's JSON cannot show an Any whose class is not imported, and not every node reads a FieldMask with a path such
  as `*`. These are written *literally*, as an object with their own fields.

A query's scan sees an unset member of a oneof as `None`.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from copy import deepcopy
from functools import partial
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.actors.values.base import RESULT, STATE, Run
from orbit_lite.actors.values.changes.unknown import keep, with_unknown
from orbit_lite.actors.values.messages.protobuf import ProtobufCodec, new_writer
from orbit_lite.actors.values.messages.renames import note_unknown
from orbit_lite.actors.values.messages.schema import (
    class_in_any,
    fields_by_name,
    is_well_known,
    load_exactly,
    map_items,
    sub_messages,
    visit,
)
from orbit_lite.actors.values.messages.unknown_bytes import note_unknown_bytes
from orbit_lite.codec._json.messages import JsonError
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.plan import plan_of, raw_state
from orbit_lite.errors import SerializationError

_CODEC = ProtobufCodec()
#: The members of the literal form, for each class that has such a form.
_LITERAL = {pb.Any: {"typeUrl", "value"}, pb.FieldMask: {"paths"}}


def dump_message(message: Any, run: Run) -> Any:
    """Return a message as JSON, with its unknown fields and those that `run` has kept. Raises SerializationError."""
    writer = new_writer()
    try:
        written = writer.write(message)
    except JsonError:
        rest = deepcopy(message)
        _clear_literal_parts(rest)
        written = visit(message, _CODEC.to_json(rest), lambda part, value: _literal_form(part) or value)
    if run.unknown:
        written = visit(message, written, partial(_restore_unknown, run))
    return written if writer.decoded is None else note_unknown_bytes(writer.decoded, written, run)


def load_message(cls: type, value: Any, run: Run) -> Any:
    """Return the message for JSON. Only saved JSON may have fields that the class lacks. Raises SerializationError."""
    try:
        return load_exactly(cls, value)
    except JsonError:
        message = load_exactly(cls, _readable(cls, value, run))
    visit(message, value, partial(_complete, run))
    return message


def without_unknown_bytes(message: Any) -> Any:
    """Return a copy of a message without the unknown fields of its bytes, or the message itself if it has no JSON."""
    try:
        return load_message(type(message), dump_message(message, Run(RESULT)), Run(RESULT))
    except SerializationError:
        return message


# ---------------------------------------------------------------- reading


def _is_literal(cls: Any, value: Any) -> bool:
    return isinstance(value, dict) and value.keys() == _LITERAL.get(origin_of(cls))


def _readable(cls: Any, value: Any, run: Run) -> Any:
    """Return JSON without its literal parts, and saved JSON also without its unknown fields, which `run` notes."""
    if not isinstance(value, dict):
        return value
    if _is_literal(cls, value):
        return {} if origin_of(cls) is pb.Any else ""
    if origin_of(cls) is pb.Any:
        return _readable_any(value, run)
    if is_well_known(cls):
        return value
    fields = fields_by_name(cls)
    readable = {}
    unknown = {}
    for name, item in value.items():
        field = fields.get(name)
        if field is None and run.is_earlier:
            unknown[name] = item
        elif field is None:
            readable[name] = item
        else:
            convert = partial(_readable, field.cls, run=run)
            is_escaped = name.endswith("_") and field.json_name not in value  # as in `from_`, which JSON calls `from`
            readable[field.json_name if is_escaped else name] = (
                map_items(field, item, convert) if field.kind == "message" else item
            )
    if unknown:
        note_unknown(cls, unknown, value, run, is_whole=False)
    return readable


def _readable_any(value: dict[str, Any], run: Run) -> dict[str, Any]:
    cls = class_in_any(value)
    if cls is None:
        return value  # the codec says what is wrong
    content = dict(value)
    url = content.pop("@type")
    return {"@type": url, **_readable(cls, content, run)}


def _complete(run: Run, message: Any, value: Any) -> Any:
    """Give a loaded message what `_readable` has taken out of its JSON."""
    cls: Any = type(message)
    if _is_literal(cls, value):
        if origin_of(cls) is pb.Any:
            message.type_url = value["typeUrl"]
            message.value = b64decode(value["value"], validate=True)
        else:
            message.paths = value["paths"]
        _CODEC.encode(message)  # checks the types
    elif origin_of(cls) is pb.Any:
        if _readable_any(value, Run(STATE)) != value:
            keep(message, value, run)
    elif not is_well_known(cls):
        unknown = {name: item for name, item in value.items() if name not in fields_by_name(cls)}
        if unknown:
            keep(message, unknown, run)
    return value


# ---------------------------------------------------------------- writing


def _literal_form(message: Any) -> dict[str, Any] | None:
    """Return the literal form of a message, or None if the message does not need that form."""
    origin = origin_of(type(message))
    if origin in _LITERAL:
        try:
            _CODEC.to_json(message)
        except JsonError:
            if origin is pb.FieldMask:
                return {"paths": list(message.paths)}
            return {"typeUrl": message.type_url, "value": b64encode(message.value).decode()}
    return None


def _clear_literal_parts(message: Any) -> None:
    plan = plan_of(type(message))
    if _literal_form(message):
        raw_state(message).clear()
        raw_state(message).update(plan.new()[1])
    for field in plan.fields:
        for _, part in sub_messages(message, field):
            _clear_literal_parts(part)


def _restore_unknown(run: Run, message: Any, written: Any) -> Any:
    if origin_of(type(message)) is not pb.Any:
        return written if is_well_known(type(message)) else with_unknown(message, written, run)
    # An Any holds only bytes, so `run` has kept its whole JSON. A field that has not changed gets that JSON back.
    whole = with_unknown(message, written, run)
    whole.clear()
    whole.update(written)
    _, saved = run.unknown.get(id(message), (None, {}))
    if saved.get("@type") == written.get("@type"):
        known = _readable_any(saved, Run(STATE))
        whole.update({name: item for name, item in saved.items() if known.get(name) == written.get(name)})
    return whole
