"""Tells the lower floors how to treat the methods that features add to actors, without naming the features.

Such a method has a "$" in its name, which no method of a class has. A node must judge a call by that name alone, since
it may forward the call without knowing the actor's class.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class SystemMethods:
    """The kinds of system methods, by their names."""

    #: The names of those by which nodes drive accepted work.
    driving: frozenset[str] = frozenset()
    #: The endings of those that only wait for the end of accepted work, for any time.
    waiting: tuple[str, ...] = ()
    #: The endings of those that bring work to accept.
    starting: tuple[str, ...] = ()
    #: The endings of those that stop accepted work.
    stopping: tuple[str, ...] = ()

    def only_waits(self, method: str) -> bool:
        """Return whether a method only waits for accepted work."""
        return method.endswith(self.waiting)

    def serves_accepted_work(self, method: str) -> bool:
        """Return whether a method brings no new work, so that a full mailbox must take it."""
        return method in self.driving or method.endswith(self.waiting + self.stopping)
