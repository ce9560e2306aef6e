"""Answer questions about methods, messages and fields."""

from typing import Any

import betterproto

from orbit_lite.codec._json.tables import WELL_KNOWN, origin_of
from orbit_lite.codec.plan import WRITE_ERRORS, FieldPlan, Label, field_states, is_sent, plan_of
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.rpc.method import Method


def is_delete(method: Method) -> bool:
    """Return whether a method's name begins with `Delete`."""
    return method.path.rpartition("/")[2].startswith("Delete")


def is_betterproto(cls: type) -> bool:
    """Return whether a class is a message of betterproto. The check sees no fields in another library's messages."""
    return issubclass(cls, betterproto.Message)


def is_mask(cls: type | None) -> bool:
    """Return whether a class is `FieldMask`."""
    return origin_of(cls) is WELL_KNOWN["google.protobuf.FieldMask"]


def is_collection(field: FieldPlan) -> bool:
    """Return whether a field is a list or a map."""
    return field.label in (Label.REPEATED, Label.MAP)


def values_of(message: Any) -> dict[str, Any]:
    """Return the values of a message's set fields by name, and nothing for any other object."""
    if not isinstance(message, betterproto.Message):
        return {}
    state = field_states(message)
    fields = plan_of(type(message)).fields
    return {field.name: state[field.name] for field in fields if is_sent(field, state[field.name])}


def free_fields(cls: Any) -> tuple[FieldPlan, ...]:
    """Return the fields that the check may set at will. A well-known type has none, since its values follow rules."""
    if cls is None or not is_betterproto(cls):
        return ()
    is_well_known = origin_of(cls).__module__.startswith("betterproto.")
    return () if is_well_known else plan_of(cls).fields


def mask_paths(cls: type, reply_type: type, *, nested: bool) -> list[str]:
    """Return the paths that a mask may mean. A path can occur several times.

    The mask of an Update names fields of a sub-message, that of a List names fields of the listed items, and that of a
    Get names fields of the reply.

    Args:
        cls: the message that has the mask.
        reply_type: the reply of the method.
        nested: whether to add paths of two parts, such as `author.surname`.
    """
    reply_fields = free_fields(reply_type)
    holders = [*free_fields(cls), *filter(is_collection, reply_fields)]
    fields = [field for holder in holders for field in free_fields(holder.cls)]
    fields += reply_fields
    paths = [field.proto_name for field in fields]
    for field in fields:
        if nested and not is_collection(field):
            paths += [f"{field.proto_name}.{inner.proto_name}" for inner in free_fields(field.cls)]
    return paths


def python_type(kind: str) -> type:
    """Return the type of a scalar kind's values, such as `int` for `uint32`."""
    return type(SCALARS[kind].default)


def fits(kind: str, value: object) -> bool:
    """Return whether a value has the type of a scalar kind, and lies in its range."""
    if type(value) is not python_type(kind):
        return False
    try:
        SCALARS[kind].write(value)
    except WRITE_ERRORS:
        return False
    return True
