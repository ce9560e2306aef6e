"""Check the paths of a FieldMask against a class, and copy the fields that they name, by google.protobuf's rules."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec._json.messages import name_of
from orbit_lite.codec._json.tables import WRAPPERS
from orbit_lite.codec.binary import decode_into, encode
from orbit_lite.codec.given import entries_to_send, list_to_send
from orbit_lite.codec.plan import FieldPlan, Label, converted, copy_of, deep_copy_of, is_sent, plan_of, raw_state
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.values import join_duration, join_timestamp, split_duration, split_timestamp
from orbit_lite.errors import ConversionError, Executed, quote

#: The fields that a mask names, each with the fields that it names inside. An empty tree stands for the whole field.
Tree = dict[FieldPlan, "Tree"]

#: Times and wrappers are plain values in Python. For a mask they are messages, of these classes.
_TIMES = {"timestamp": pb.Timestamp, "duration": pb.Duration}
_WRAPPERS = {kind: cls for cls, kind in WRAPPERS.items()}


def tree_of(paths: Iterable[str], cls: type[betterproto.Message]) -> Tree:
    """Return the fields of a class that a mask's paths name. Raises ConversionError for a wrong path."""
    tree: Tree = {}
    for path in list_to_send(paths):
        node = tree
        for field in _fields_along(path, cls):
            if field in node and not node[field]:  # another path names the whole field
                break
            node = node.setdefault(field, {})
        else:
            node.clear()
    return tree


def _fields_along(path: str, cls: type[betterproto.Message]) -> list[FieldPlan]:
    fields: list[FieldPlan] = []
    for name in path.split("."):
        owner = _message_class(fields[-1]) if fields else cls
        if owner is None:
            raise _wrong(path, f"{fields[-1].proto_name} is not a single message, so a path ends there")
        field = _by_proto_name(owner).get(name)
        if field is None:
            raise _wrong(path, f'{name_of(owner)} has no field "{quote(name, 80)}"')
        fields.append(field)
    return fields


def _wrong(path: str, problem: str) -> ConversionError:
    # The handler that passes this error on to its caller has run.
    return ConversionError("paths", f'the field mask has "{quote(path, 200)}", but {problem}', executed=Executed.YES)


@lru_cache(1024)
def _by_proto_name(cls: Any) -> Mapping[str, FieldPlan]:
    return {field.proto_name: field for field in plan_of(cls).fields}


def _message_class(field: FieldPlan) -> Any:
    """Return the class of a field that holds a single message for protobuf, and None for any other field."""
    if field.label in (Label.REPEATED, Label.MAP):
        return None
    if field.wrapped is not None:
        return _WRAPPERS[field.wrapped]
    return field.cls if field.kind == "message" else _TIMES.get(field.kind)


@dataclass(frozen=True)
class Merger:
    """Copies the fields of a tree from one message to another.

    It first computes all new values, from copies of the sub-messages that change. So an error changes nothing, and
    neither does any other message that shares such a sub-message.
    """

    replaces_messages: bool
    replaces_repeated: bool

    def merge(self, tree: Tree, source: Any, destination: Any) -> bool:
        """Change `destination`, and return whether any field of the tree was written."""
        changes: dict[FieldPlan, object] = {}
        for field, inner in tree.items():
            given = _value_of(source, field)
            before = _value_of(destination, field)
            if inner:
                if given is not None:
                    message = copy_of(_as_message(field, before))
                    if self.merge(inner, _as_message(field, given), message):
                        changes[field] = _as_value(field, message)
            elif _message_class(field) is None:
                changes[field] = self._plain(field, given, before)
            elif given is not None:
                message = deep_copy_of(_as_message(field, None if self.replaces_messages else before))
                decode_into(message, encode(_as_message(field, given)))
                changes[field] = _as_value(field, message)
            elif self.replaces_messages:
                changes[field] = None
        for field, value in changes.items():
            _assign(destination, field, value)
        return bool(changes)

    def _plain(self, field: FieldPlan, given: Any, before: Any) -> object:
        """Return the new value of a scalar, list or map. None clears a field with presence."""
        kept = None if self.replaces_repeated else before
        if field.label is Label.REPEATED:
            added = [] if given is None else map(_unshared, list_to_send(given))
            return list(added) if kept is None else [*list_to_send(kept), *added]
        if field.label is Label.MAP:
            entries = {} if given is None else {key: _unshared(item) for key, item in entries_to_send(given)}
            return entries if kept is None else dict(entries_to_send(kept)) | entries
        if given is None and field.label is Label.IMPLICIT:
            return SCALARS[field.kind].default if field.cls is None else field.cls.try_value(0)
        return given


def _unshared(value: Any) -> Any:
    return deep_copy_of(value) if isinstance(value, betterproto.Message) else value


def _value_of(message: Any, field: FieldPlan) -> Any:
    """Return the value of a field, or None if it is not set."""
    value = raw_state(message).get(field.name)
    is_chosen = field.oneof is None or message._group_current[field.oneof] == field.name
    return value if is_chosen and is_sent(field, value) else None


def _assign(message: Any, field: FieldPlan, value: object) -> None:
    """Set a field, or clear it if `value` is None."""
    if value is not None:
        setattr(message, field.name, value)
    elif _value_of(message, field) is not None:
        setattr(message, field.name, plan_of(type(message)).unset[field.name])
        if field.oneof is not None:  # in betterproto's classes, any assignment chooses the member
            raw_state(message)["_group_current"] = message._group_current | {field.oneof: None}


def _as_message(field: FieldPlan, value: Any) -> Any:
    """Return a sub-message, a time or a wrapped value as a message. For None, that is empty."""
    cls = _message_class(field)
    if value is None:
        message, _ = plan_of(cls).new()
        return message
    if field.kind == "message":
        return converted(value, cls)
    if field.kind == "wrapper":
        return cls(value)
    return cls(*split_timestamp(value)) if field.kind == "timestamp" else cls(*split_duration(value))


def _as_value(field: FieldPlan, message: Any) -> object:
    """Return what a field holds for a message of `_as_message`."""
    if field.kind == "message":
        return message
    if field.kind == "wrapper":
        return message.value
    join = join_timestamp if field.kind == "timestamp" else join_duration
    return join(message.seconds, message.nanos, 0)
