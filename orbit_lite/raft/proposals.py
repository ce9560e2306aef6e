"""Which callers wait for which log entry, and the results of recently applied entries."""

from __future__ import annotations

import asyncio
import math
from contextvars import Context
from typing import Any, TypeVar

from orbit_lite._runtime.futures import settle
from orbit_lite.errors import Executed, OrbitError
from orbit_lite.raft.core.errors import ProposalLost

__all__ = ["Overdue", "Proposals"]

_T = TypeVar("_T")

#: Results kept for callers that learn their entry's index only after it was applied here.
_RECENT = 4096


class Deadlines:
    """The deadlines of many futures on one timer: nearly none is reached, and a timer for each would cost more."""

    def __init__(self) -> None:
        self._deadlines: dict[asyncio.Future[Any], float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    async def wait(self, future: asyncio.Future[_T], deadline: float) -> _T:
        """Return the future's result. Raises Overdue at the deadline, a time of the event loop."""
        self._deadlines[future] = deadline
        if deadline < self._due:
            self._arm(deadline)
        try:
            return await future
        finally:
            del self._deadlines[future]

    def _arm(self, due: float) -> None:
        self.stop()
        self._due = due
        self._timer = asyncio.get_running_loop().call_at(due, self._expire, context=Context())

    def _expire(self) -> None:
        now = max(self._due, asyncio.get_running_loop().time())
        self.stop()
        for future, deadline in self._deadlines.items():
            if deadline <= now and not future.done():
                future.set_exception(Overdue())
        if (due := min((due for due in self._deadlines.values() if due > now), default=math.inf)) < math.inf:
            self._arm(due)

    def stop(self) -> None:
        """Cancel the timer until the next `wait`."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due = None, math.inf


class Overdue(Exception):
    """The deadline of a wait has passed."""


class Proposals:
    """The waiting callers, by index. If an entry of another term has that index, the proposal was lost.

    It was also lost if an earlier index has an entry of a later term, because terms never decrease along the log. So
    nobody waits until the new leader's log is as long as the old leader's.
    """

    def __init__(self) -> None:
        self.deadlines = Deadlines()
        self._term = 0  # the last applied entry's term
        self._waiting: dict[int, list[tuple[int, asyncio.Future[bytes]]]] = {}
        self._recent: dict[int, tuple[int, bytes | OrbitError]] = {}
        self._end: OrbitError | None = None  # why nothing is applied any more

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values())) if self._waiting else 0

    def wait(self, term: int, index: int, *, applied: int) -> asyncio.Future[bytes]:
        """Return a future for the result of the entry at index, if it has that term. applied: the last such index."""
        result: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        if index > applied and self._end is not None:
            result.set_exception(self._end)
        elif index > applied:
            self._waiting.setdefault(index, []).append((term, result))
        elif (known := self._recent.get(index)) is not None:
            _settle(result, term, index, *known)
        else:
            result.set_exception(ProposalLost(f"entry {index} was applied here before its place was known"))
        return result

    def applied(self, term: int, index: int, outcome: bytes | OrbitError) -> None:
        """Hand out the result of an applied entry. Call this for each entry, in order."""
        if term > self._term:
            self._term = term
            self._give_up_earlier_terms(index)
        recent = self._recent
        recent[index] = term, outcome
        if len(recent) > _RECENT:
            del recent[next(iter(recent))]
        if self._waiting and (waiting := self._waiting.pop(index, None)) is not None:
            for wanted, result in waiting:
                _settle(result, wanted, index, term, outcome)

    def _give_up_earlier_terms(self, index: int) -> None:
        """Fail the proposals of earlier terms after this index: the entry at index has a later term."""
        for place in [place for place in self._waiting if place > index]:
            for wanted, result in self._waiting[place]:
                if wanted < self._term:
                    _settle(result, wanted, index, self._term, b"")
                    self.forget(place, result)

    def forget(self, index: int, result: asyncio.Future[bytes]) -> None:
        """Drop a caller that no longer waits."""
        kept = [item for item in self._waiting.pop(index, ()) if item[1] is not result]
        if kept:
            self._waiting[index] = kept

    def skipped(self, index: int) -> None:
        """Fail the callers up to index: a snapshot replaced these entries, so their results are unknown here."""
        self._recent.clear()
        for skipped in [waiting for waiting in self._waiting if waiting <= index]:
            for _, result in self._waiting.pop(skipped):
                settle([result], ProposalLost(f"entry {skipped} arrived in a snapshot, without its result"))

    def fail_all(self, error: OrbitError) -> None:
        """Fail all callers, later ones too, because nothing will be applied any more."""
        self._end = error
        self.deadlines.stop()
        settle([result for results in self._waiting.values() for _, result in results], error)
        self._waiting.clear()


def _settle(result: asyncio.Future[bytes], wanted: int, index: int, term: int, outcome: bytes | OrbitError) -> None:
    if result.done():
        return  # the caller no longer waits
    if wanted != term:
        # No entry of the wanted term can follow: terms never decrease along the log.
        result.set_exception(ProposalLost(f"entry {index} is of term {term}, not {wanted}", executed=Executed.NO))
    elif isinstance(outcome, OrbitError):
        result.set_exception(outcome)
    else:
        result.set_result(outcome)
