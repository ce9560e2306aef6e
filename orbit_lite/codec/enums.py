"""Find the member of an enum for a name in JSON, or for a number, also for one that the enum does not name.

betterproto's `try_value` makes a new object of 250 bytes for each such number, after a failed look-up that raises.
Members cannot be changed, so messages share them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

#: The most unnamed members that are kept for one enum, beside those from 0 to 127. A peer may send any number.
_MOST_UNNAMED = 256


class _Members(dict[int, Any]):
    """The members of one enum by number. A missing number gets a member without a name."""

    def __init__(self, enum: Any) -> None:
        super().__init__(enum._value_map_)
        self.enum = enum
        self._most = len(self) + _MOST_UNNAMED

    def __missing__(self, number: int) -> Any:
        member = self.enum.try_value(number)
        if 0 <= number < 128 or len(self) < self._most:
            self[number] = member
        return member


def name_members(
    enum: Any, proto_names: Mapping[str, str], json_names: Mapping[str, str], former: Mapping[str, int]
) -> None:
    """Record on an enum's class what its members are called in the .proto file and in JSON.

    Args:
        proto_names: maps a member's Python name to its .proto name, where the two differ.
        json_names: maps a member's Python name to the name that the .proto file gives it for JSON, if any.
        former: further names that are read from JSON, with their numbers.
    """
    members = enum._member_map_
    by_name = {name: enum(number) for name, number in former.items()} | members
    by_name |= {other: members[name] for names in (json_names, proto_names) for name, other in names.items()}
    tables = {"_proto_names": proto_names, "_json_names": {**proto_names, **json_names}, "_by_json_name": by_name}
    for attribute, table in tables.items():
        type.__setattr__(enum, attribute, table)  # its metaclass refuses assignments


def members_of(enum: Any) -> dict[int, Any]:
    """Return a dict in which each number gives what `enum.try_value` would."""
    members: _Members | None = getattr(enum, "_orbit_by_number", None)
    if members is None or members.enum is not enum:  # an inherited dict belongs to the base class
        members = _Members(enum)
        type.__setattr__(enum, "_orbit_by_number", members)  # its metaclass refuses assignments
    return members
