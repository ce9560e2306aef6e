"""Chooses the member of a oneof, if a saved message has several.

That has two causes:

- A node that did not know one member has set another member. A node writes unknown fields behind the fields that it
  knows, so the first member is the member that was set last. Only states and items keep unknown fields.
- The fields have since moved into the oneof. Release 0.9.0 saved all fields, even those that were never set.

Outside whole states, a one-word member with `0`, `false` or `""` that a node has set without knowing the earlier member
can give way to it, with a warning.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.base import STATE, Run
from orbit_lite.actors.values.changes.stamps import on_doubt
from orbit_lite.actors.values.messages.schema import fields_by_name, is_saved_default, is_well_known
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.codec._json.messages import LIMITS
from orbit_lite.codec.plan import FieldPlan, Label, plan_of
from orbit_lite.codec.wire import LEN, split_fields, tag_of, varint

_VALUE_OF_ENTRY = tag_of(2, LEN)


def two_members(cls: Any, kept: FieldPlan, lost: FieldPlan) -> str:
    """Return the warning that one member of a oneof displaces another."""
    return (
        f"has two members of the oneof {cls.__name__}.{kept.oneof}, so `{kept.name}` displaces `{lost.name}`: "
        "to keep both, take one out of the oneof"
    )


def with_single_members(cls: Any, value: dict[str, Any], run: Run, *, is_dataclass: bool) -> dict[str, Any]:
    """Return a message's JSON with at most one member of each oneof. Raises Misfit if work would lose a value.

    Args:
        is_dataclass: Whether the JSON is read in the form of release 0.9.0. If not, it may still have that form.
    """
    fields = fields_by_name(cls)
    lost = set()
    for names in _rivals(cls, value):
        filled = [name for name in names if not _may_be_unset(cls, value, name)]
        lost.update(names)
        if not filled:
            continue
        kept = filled.pop(0 if run.use is STATE else -1)
        lost.remove(kept)
        if run.use is STATE and not is_dataclass and names[0] != kept and names[0] == fields[names[0]].json_name:
            filled.append(names[0])  # both forms spell it alike, so a node may have set the member to its default
        if filled:
            doubt = two_members(cls, fields[kept], fields[filled[0]])
            if run.is_for_work:
                raise Misfit(doubt)
            if doubt not in run.doubts:
                run.doubts += (doubt,)
    return {name: item for name, item in value.items() if name not in lost}


def _may_be_unset(cls: Any, value: dict[str, Any], name: str) -> bool:
    """Return whether release 0.9.0 may have saved this member for a field that was not set."""
    fields = fields_by_name(cls)
    # That release saved each field by its name in Python, which has no capitals.
    if any(key in fields and not key.islower() and fields[key].name not in value for key in value):
        return False
    return is_saved_default(fields[name], value[name])


def _rivals(cls: Any, value: dict[str, Any]) -> list[list[str]]:
    """Return the names of the saved members of each oneof that has several, in their saved order."""
    members = defaultdict(list)
    seen = set()  # `saved_forms` merges a field's second spelling
    for name, item in value.items():
        field = fields_by_name(cls).get(name)
        if field is not None and field.oneof and field.name not in seen:
            seen.add(field.name)
            if item is not None:
                members[field.oneof].append(name)
    return [names for names in members.values() if len(names) > 1]


@lru_cache(1024)
def has_oneofs(cls: Any) -> bool:
    """Return whether a message has a oneof that can change, at any depth."""
    classes = [cls]
    for part in classes:  # it is a queue
        for field in () if is_well_known(part) else plan_of(part).fields:
            if field.oneof:
                return True
            if field.kind == "message" and field.cls not in classes:
                classes.append(field.cls)
    return False


def with_first_members(cls: Any, data: bytes) -> bytes:
    """Return a message's valid bytes with only the first member of each oneof. A decoder would take the last."""
    fields = {field.number: field for field in plan_of(cls).fields}
    first: dict[str, FieldPlan] = {}
    kept = []
    for tag, head, body in split_fields(data, LIMITS.max_depth):
        number, wire_type = divmod(tag, 8)
        field = fields.get(number)
        if field is not None and field.oneof and first.setdefault(field.oneof, field) is not field:
            on_doubt.get()(two_members(cls, first[field.oneof], field))
        elif field is not None and field.kind == "message" and wire_type == LEN:
            inside = _entry_with_first_members if field.label is Label.MAP else with_first_members
            kept.append(_delimited(tag, inside(field.cls, body)))
        else:
            kept.append(head + body)
    return b"".join(kept)


def _entry_with_first_members(cls: Any, data: bytes) -> bytes:
    return b"".join(
        _delimited(tag, with_first_members(cls, body)) if tag == _VALUE_OF_ENTRY else head + body
        for tag, head, body in split_fields(data, LIMITS.max_depth)
    )


def _delimited(tag: int, body: bytes) -> bytes:
    return varint(tag) + varint(len(body)) + body
