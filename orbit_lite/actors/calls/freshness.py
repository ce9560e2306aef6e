"""Keeps an actor from answering out of memory after a node of another cluster has changed its record.

Nodes that share only a database (*strangers*) can have the same actor active. While there are any, each call first
compares the actor with its record. Afterwards, each actor is compared once more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable


class RecordChecks:
    """Lets the calls of one actor wait for a check of its record, in their order of arrival.

    One check serves all calls that have arrived before it began.

    Attributes:
        waiting: the number of calls that wait for a check.
    """

    __slots__ = ("_begun", "_lock", "_passed", "_passed_with_claim", "waiting")

    def __init__(self) -> None:
        self.waiting = 0
        self._lock = asyncio.Lock()
        self._begun = 0
        #: The numbers of the last check, and of the last check that has also asked for the claim.
        self._passed = 0
        self._passed_with_claim = 0

    async def wait(self, check: Callable[[], Awaitable[None]], *, needs_claim: bool) -> None:
        """Return after a check that has begun since this method was called.

        Args:
            check: compares the actor with its record, and ends the activation if they differ.
            needs_claim: whether `check` also ends an activation whose record another node has only claimed.
        """
        begun_before = self._begun
        self.waiting += 1
        try:
            async with self._lock:
                if (self._passed_with_claim if needs_claim else self._passed) > begun_before:
                    return
                self._begun += 1
                await check()
                self._passed = self._begun
                if needs_claim:
                    self._passed_with_claim = self._begun
        finally:
            self.waiting -= 1
