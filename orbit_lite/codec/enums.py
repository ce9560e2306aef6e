"""Find the member of an enum for a number, also for a number that the enum does not name.

betterproto's `try_value` makes a new object of 250 bytes for each such number, after a failed look-up that raises.
Members cannot be changed, so messages share them.
"""

from __future__ import annotations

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


def members_of(enum: Any) -> dict[int, Any]:
    """Return a dict in which each number gives what `enum.try_value` would."""
    members: _Members | None = getattr(enum, "_orbit_by_number", None)
    if members is None or members.enum is not enum:  # an inherited dict belongs to the base class
        members = _Members(enum)
        type.__setattr__(enum, "_orbit_by_number", members)  # its metaclass refuses assignments
    return members
