"""Makes a step wait for the children that its run has started before it, so that its signals reach them.

A child starts by a scheduled call, which disappears in the commit that creates its run. So a step only watches the
scheduled calls of its own actor. Children do not wait for each other, which keeps a fan-out parallel.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile

from orbit_lite.actors.runs.links import ChildRun
from orbit_lite.actors.scheduled.problems import read_problem
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.model import AddressableReference, RecordedCall

#: Seconds between two looks at a start, at least and at most. In between, it is a quarter of the wait so far.
_MIN_PAUSE = 0.001
_MAX_PAUSE = 0.5


class ChildNotStarted(Exception):
    """Raised if a step cannot begin because a child run, requested before the step, has failed to start.

    This uses up none of the step's retries.
    """


@dataclass(slots=True)
class _Start:
    """The status of a scheduled call that starts a child run, and that may not have been delivered yet.

    Attributes:
        added: when the child was requested, as a value of the counter `ChildStarts._clock`.
        failed: that counter's value when the call was last seen to fail; 0 if no failure was seen.
        problem: the message of that failure.
    """

    added: int
    failed: int = 0
    problem: str = ""


class ChildStarts:
    """Tracks which child runs of one execution may not have started yet, so that later steps can wait for them."""

    def __init__(self, ledger: Ledger) -> None:
        self.unconfirmed: OrderedDict[Request, _Start] = OrderedDict()
        self.awaited: ChildRun | None = None
        self._ledger = ledger
        self._clock = 0  # counts new children and steps
        self._lock = asyncio.Lock()  # one step looks, and the steps behind it use what it has found

    def add(self, request: Request) -> None:
        """Begin to track the start of a child run that the workflow's code has requested.

        This also stops tracking the oldest children, as long as the code no longer waits for them.
        """
        while self.unconfirmed and next(iter(self.unconfirmed)) not in self._ledger.replay.pending:
            self.unconfirmed.popitem(last=False)
        self._clock += 1
        self.unconfirmed[request] = _Start(self._clock)

    def next_order(self) -> int:
        """Return a sequence number for a step that is about to begin.

        Pass the number to `wait`, which then waits only for the child runs that were added before this call. The rows
        of those children must be written before this call.
        """
        self._clock += 1
        return self._clock

    async def wait(self, began: int, callee: AddressableReference | None, is_wanted: Callable[[], bool]) -> None:
        """Delay a step until the child runs that the workflow's code has requested before the step have started.

        Raises ChildNotStarted if such a child cannot start yet, or OrbitError.

        Args:
            began: the number that `next_order` has returned for the step. All commits made before that call of
                `next_order` must be durable by now.
            callee: the actor that the step calls, if any. A child that cannot start until new code is deployed delays
                the step only if the child is to run on `callee`.
            is_wanted: returns whether the step should still run. If it returns False, the wait ends.
        """
        async with self._lock:
            earlier = list(takewhile(lambda item: item[1].added < began, self.unconfirmed.items()))
            for request, start in earlier:
                if request not in self._ledger.replay.pending:
                    self.unconfirmed.pop(request, None)
                    continue
                child = self.awaited = self._ledger.child_of(request)
                if start.failed < began:
                    await self._watch(request, start, child, is_wanted)
                if not is_wanted():
                    return
                needs_deploy = read_problem(start.problem).needs_deploy
                if start.problem and (child.reference == callee or not needs_deploy):
                    raise ChildNotStarted(f"{child} cannot start yet: {start.problem}")

    async def _watch(self, request: Request, start: _Start, child: ChildRun, is_wanted: Callable[[], bool]) -> None:
        """Wait until the scheduled call that starts a child run is delivered or fails.

        If that call has already failed, it is first retried at once.
        """
        host = self._ledger.host
        read_calls = partial(host.records.recorded, host.reference, child.call_name)
        start.problem = ""
        start.failed = 0
        calls = await read_calls()
        if calls and calls[0].problem:
            await host.save(partial(self._repeat, request, calls[0]), is_durable=True)
            calls = await read_calls()
        began = host.loop.time()
        while calls and request in self._ledger.replay.pending:
            if not is_wanted():
                return
            if calls[0].problem:
                start.problem = calls[0].problem
                start.failed = self._clock
                return
            waited = host.loop.time() - began
            await asyncio.sleep(min(max(waited / 4, _MIN_PAUSE), _MAX_PAUSE))
            calls = await read_calls()
        self.unconfirmed.pop(request, None)

    def _repeat(self, request: Request, failed: RecordedCall) -> None:
        host = self._ledger.host
        if request in self._ledger.replay.pending:  # otherwise this would replace the call that cancels the child
            host.record(replace(failed.call, due=host.now()))
