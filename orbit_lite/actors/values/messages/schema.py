"""What a message's class says about saved JSON: the names of its fields, their defaults, and which JSON fits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.fields import is_message
from orbit_lite.actors.values.messages.protobuf import ProtobufCodec
from orbit_lite.codec._json.messages import known_class
from orbit_lite.codec._json.tables import WELL_KNOWN, origin_of
from orbit_lite.codec.plan import FieldPlan, Label, is_sent, json_name, plan_of, raw_state

_CODEC = ProtobufCodec()
_WELL_KNOWN = frozenset(WELL_KNOWN.values())
#: What release 0.9.0 saved for a time that was not set.
_UNSET_TIMES = {"timestamp": "1970-01-01T00:00:00+00:00", "duration": "0s"}


def load_exactly(cls: type, value: Any) -> Any:
    """Return the message for JSON that has no unknown field and no literal part. Raises JsonError for other JSON."""
    return _CODEC.from_json(cls, value)


def is_well_known(cls: Any) -> bool:
    """Return whether a message class has a special form in JSON, as Struct and Any do."""
    return origin_of(cls) in _WELL_KNOWN


@lru_cache(1024)
def fields_by_name(cls: Any) -> dict[str, FieldPlan]:
    """Return a message's fields by each name that saved JSON may give them."""
    fields = plan_of(cls).fields
    names: dict[str, FieldPlan] = {}
    for field in fields:
        plain = field.name.removesuffix("_")
        names |= dict.fromkeys((field.name, plain, json_name(plain)), field)
    return names | {field.proto_name: field for field in fields} | {field.json_name: field for field in fields}


@lru_cache(1024)
def _message_fields_by_name(cls: Any) -> dict[str, FieldPlan]:
    """Return those of `fields_by_name` that hold messages."""
    if not is_message(cls):  # the detail of an error only stands in for a message
        return {}
    return {name: field for name, field in fields_by_name(cls).items() if field.kind == "message"}


def map_items(field: FieldPlan, value: Any, convert: Callable[[Any], Any]) -> Any:
    """Convert each item in the JSON of a repeated field or a map, or else the field's only value."""
    if field.label is Label.REPEATED:
        return [convert(item) for item in value] if isinstance(value, list) else value
    if field.label is Label.MAP:
        return {key: convert(item) for key, item in value.items()} if isinstance(value, dict) else value
    return convert(value)


def class_in_any(value: dict[str, Any]) -> Any:
    """Return the class whose fields stand beside `@type` in an Any's JSON; None for an unknown or well-known class."""
    try:
        cls = known_class(str(value.get("@type")).rpartition("/")[2])
    except KeyError:
        return None
    return None if is_well_known(cls) else cls


def is_saved_default(field: FieldPlan, item: Any) -> bool:
    """Return whether JSON is what release 0.9.0 saved for this field if the field was not set."""
    if item is None or field.label in (Label.REPEATED, Label.MAP):
        return not item
    if field.kind in _UNSET_TIMES:
        return bool(item == _UNSET_TIMES[field.kind])
    if field.kind != "message":
        return field.kind != "wrapper" and (not item or item == field.default)
    if not isinstance(item, dict) or not item:  # only protobuf's JSON leaves out all fields
        return False
    cls: Any = field.cls
    parts = {part.name: part for part in plan_of(cls).fields}
    return all(is_saved_default(parts[name], inner) if name in parts else not inner for name, inner in item.items())


def sub_messages(message: Any, field: FieldPlan) -> Iterator[tuple[int | str | None, Any]]:
    """Yield each message in a field, after its index or its key in JSON. A single message has None there."""
    value: Any = raw_state(message).get(field.name)
    if field.kind != "message" or is_well_known(type(message)) or not is_sent(field, value):
        return
    if field.label is Label.REPEATED:
        yield from enumerate(value)
    elif field.label is Label.MAP:
        yield from ((key if isinstance(key, str) else str(key).lower(), item) for key, item in value.items())
    else:
        yield None, value


def visit(message: Any, value: Any, replace: Callable[[Any, Any], Any]) -> Any:
    """Replace the JSON of each sub-message in place by `replace(sub_message, json)`. Return the same for `message`."""
    cls: Any = type(message)
    fields = _message_fields_by_name(cls)
    for name in fields.keys() & value.keys() if fields and isinstance(value, dict) else ():
        for key, part in sub_messages(message, fields[name]):
            holder, place = (value, name) if key is None else (value[name], key)
            holder[place] = visit(part, holder[place], replace)
    return replace(message, value)
