"""Finds a method that has failed in a transaction after it had changed other actors.

A failure rolls back only the method's own actor. If its error is caught, the commit would save the rest of its work.
"""

from __future__ import annotations

from orbit_lite.errors import quote
from orbit_lite.model import InvocationRequest


class CallTree:
    """Records by their ids which call has made which in one attempt of a transaction. Calls may end in any order."""

    __slots__ = ("_callers", "_changers", "_failed")

    def __init__(self) -> None:
        self._callers: dict[str, str] = {}
        #: The calls whose methods have changed something besides their own actors, at any depth.
        self._changers: set[str] = set()
        self._failed: list[InvocationRequest] = []

    def add(self, call: str, caller: str) -> None:
        """Record that the method of the call `caller` makes a call."""
        self._callers[call] = caller

    def note_change(self, caller: str) -> None:
        """Record that the method of the call `caller` has changed something besides its own actor."""
        while caller and caller not in self._changers:
            self._changers.add(caller)
            caller = self._callers.get(caller, "")

    def note_failure(self, call: InvocationRequest) -> None:
        """Record that a call has raised an error."""
        self._failed.append(call)

    def problem(self) -> str:
        """Return why a commit would save a part of a failed method, or "" if it would not."""
        for call in self._failed:
            if call.call_id in self._changers:
                return (
                    f"{quote(str(call.reference))}.{quote(call.method)} has failed after it had changed other actors, "
                    "and its error was caught: let that error end the transaction, or let the method check before it "
                    "changes others, or return a result instead of raising"
                )
        return ""
