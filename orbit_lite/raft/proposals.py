"""Gets the result of an applied entry to the caller that proposed it, and keeps recent results for late callers.

A follower recognises its own batch when it applies the entry. So it needs the leader's answer about the entry's index
only to learn that the batch was lost. A member keeps the last 4,096 results.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Any

from orbit_lite._base.runtime.futures import settle
from orbit_lite.errors import Executed, OrbitError
from orbit_lite.raft.core.errors import ProposalLost

#: Results kept for callers that learn their entry's index only after it was applied here.
_RECENT = 4096


class Proposal(asyncio.Future[bytes]):
    """The future result of a proposed command.

    Attributes:
        term: the term of the command's log entry; 0 until the leader has reported it.
        index: the index of that entry; 0 until then, too.
    """

    term = index = 0


class Deadlines:
    """Fails futures at their deadlines, using one timer for all: few expire, and a timer for each would cost more.

    Args:
        reprieve: is called when a deadline is reached. It returns the seconds by which to postpone the check, or 0.
    """

    def __init__(self, reprieve: Callable[[], float] = lambda: 0.0) -> None:
        self._reprieve = reprieve
        self._deadlines: dict[asyncio.Future[Any], float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def __len__(self) -> int:
        return len(self._deadlines)

    def add(self, proposal: asyncio.Future[Any], deadline: float) -> None:
        """Make the future `proposal` fail with Overdue at `deadline`, a time on the event loop's clock.

        That does not happen if the future is removed from this object first.
        """
        self._deadlines[proposal] = deadline
        if deadline < self._due:
            self._arm(deadline)

    def remove(self, proposal: asyncio.Future[Any]) -> None:
        del self._deadlines[proposal]

    def _arm(self, due: float) -> None:
        self.stop()
        self._due = due
        self._timer = asyncio.get_running_loop().call_at(due, self._expire, context=Context())

    def _expire(self) -> None:
        now = max(self._due, asyncio.get_running_loop().time())
        self.stop()
        seconds = self._reprieve() if self._deadlines else 0.0
        if seconds:
            self._arm(now + seconds)
            return
        for future, deadline in self._deadlines.items():
            if deadline <= now and not future.done():
                future.set_exception(Overdue())
        if (due := min((due for due in self._deadlines.values() if due > now), default=math.inf)) < math.inf:
            self._arm(due)

    def stop(self) -> None:
        """Cancel the timer that checks the deadlines. The next call of `add` starts it again."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due = None, math.inf


class Overdue(Exception):
    """The error with which `Deadlines` fails a future that has no result by its deadline."""


class Proposals:
    """Delivers the result of each applied entry to the callers that proposed it.

    Each caller waits for the log index and term that its proposal has got. The proposal fails as lost if the entry that
    is applied at that index has another term.

    It also fails as soon as an entry of a later term is applied at an earlier index. Terms never decrease along the
    log, so the proposal can no longer be committed. Without this rule, the caller would wait until a new leader's log
    had grown to the proposal's index.
    """

    def __init__(self) -> None:
        self.deadlines = Deadlines()
        #: Forwarded batches. A batch names its author and number, so this node recognises it when it is applied.
        self.batches: dict[Proposal, object] = {}
        self._term = 0  # the last applied entry's term
        self._waiting: dict[int, list[Proposal]] = {}
        self._recent: dict[int, tuple[int, int, bytes | OrbitError]] = {}  # a ring of index, term and outcome
        self._end: OrbitError | None = None  # why nothing is applied any more

    def __len__(self) -> int:
        return sum(map(len, self._waiting.values())) if self._waiting else 0

    @property
    def has_callers(self) -> bool:
        """Whether any caller waits for a result, even one that does not know the index of its entry yet."""
        return bool(self._waiting or self.deadlines)

    def wait(self, term: int, index: int, *, applied: int, proposal: Proposal | None = None) -> Proposal:
        """Return a future for the result of the log entry at `index`.

        The future fails with ProposalLost if the entry that is applied at that index has another term than `term`.

        Args:
            applied: the index of the last applied entry.
            proposal: the future to use. By default, a new future is created.
        """
        result = proposal or Proposal()
        result.term, result.index = term, index
        if index > applied and self._end is not None:
            result.set_exception(self._end)
        elif index > applied:
            self._waiting.setdefault(index, []).append(result)
        elif (known := self._recent.get(index % _RECENT)) is not None and known[0] == index:
            _settle(result, *known)
        else:
            result.set_exception(ProposalLost(f"entry {index} was applied here before its place was known"))
        return result

    def applied(self, term: int, index: int, outcome: bytes | OrbitError) -> None:
        """Pass the result of an applied log entry to the callers that wait for it.

        Call this in the order of the log, for each applied entry that a caller may be waiting for.
        """
        if term > self._term:
            self._term = term
            self._give_up_earlier_terms(index)
        self._recent[index % _RECENT] = index, term, outcome
        for result in self._waiting.pop(index, ()):
            _settle(result, index, term, outcome)

    def recognise(self, command: object, outcome: bytes | OrbitError) -> None:
        """Deliver the outcome of a command that was just applied, if this node has forwarded it to the leader.

        Normally a proposal is matched to its outcome by its log index, which the leader must report first. This method
        compares the commands themselves, and so saves that wait.

        It works only for the commands in the attribute `batches`. No two of those are equal, because each carries its
        author's name and a sequence number.
        """
        for proposal, batch in self.batches.items():
            if batch == command:
                settle([proposal], outcome)

    def _give_up_earlier_terms(self, index: int) -> None:
        """Fail the proposals of earlier terms that wait for entries after `index`.

        They cannot commit any more, because the entry at `index` has a later term.
        """
        for place in [place for place in self._waiting if place > index]:
            for result in self._waiting[place]:
                if result.term < self._term:
                    _settle(result, index, self._term, b"")
                    self.forget(place, result)

    def forget(self, index: int, result: asyncio.Future[bytes]) -> None:
        """Stop tracking the future `result` for the log entry at `index`, because its caller no longer waits."""
        kept = [item for item in self._waiting.pop(index, ()) if item is not result]
        if kept:
            self._waiting[index] = kept

    def skipped(self, index: int) -> None:
        """Fail the proposals that wait for log entries up to `index`, with ProposalLost.

        Call this when the node has got a snapshot in place of those entries. A snapshot does not give their results.
        """
        self._recent.clear()
        for skipped in [waiting for waiting in self._waiting if waiting <= index]:
            for result in self._waiting.pop(skipped):
                settle([result], ProposalLost(f"entry {skipped} arrived in a snapshot, without its result"))

    def fail_after(self, index: int, error: OrbitError) -> None:
        """Fail the proposals that wait for entries after `index`, because this node will not get those entries."""
        for place in [place for place in self._waiting if place > index]:
            settle(self._waiting.pop(place), error)

    def fail_all(self, error: OrbitError) -> None:
        """Fail all waiting proposals, and any that are added later, because this node will apply no more entries."""
        if error.executed is Executed.NO:  # the others may yet commit these entries
            error = ProposalLost(f"this node has left consensus: {error.message}", retryable=False)
        self._end = error
        self.deadlines.stop()
        settle([result for results in self._waiting.values() for result in results], error)
        settle(self.batches, error)
        self._waiting.clear()


def _settle(result: Proposal, index: int, term: int, outcome: bytes | OrbitError) -> None:
    if result.done():
        return  # the caller no longer waits
    if (wanted := result.term) != term:
        # No entry of the wanted term can follow: terms never decrease along the log.
        result.set_exception(ProposalLost(f"entry {index} is of term {term}, not {wanted}", executed=Executed.NO))
    elif isinstance(outcome, OrbitError):
        result.set_exception(outcome)
    else:
        result.set_result(outcome)
