"""Carries calls from other threads' event loops to the *home loop*, which runs the node's actors."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from functools import partial
from threading import get_ident
from typing import Any, TypeVar

from orbit_lite._base.runtime.internals import THREAD_ID
from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.backlog.waits import is_accepted_work
from orbit_lite.actors.call import current_call
from orbit_lite.actors.threads import current_job
from orbit_lite.errors import ConfigurationError, ConnectionLost, DrainingError, Executed, OrbitError, TimeoutError

_Result = TypeVar("_Result")

#: Seconds that a caller waits beyond its time limit, so that it gets the node's own error if the loop runs.
_GRACE = 5.0


class HomeLoop:
    """A handle through which any thread can run work in a node's event loop. Create it in that loop.

    Args:
        check_caller: is called in the other loop before each call from there, and raises to refuse the call.
    """

    def __init__(self, check_caller: Callable[[], None]) -> None:
        self._check_caller = check_caller
        self._loop = asyncio.get_running_loop()
        #: The same loop; None in a forked child, whose copy of it only claims to run.
        self._own: asyncio.AbstractEventLoop | None = self._loop
        self._why_closed = ""
        reset_after_fork[self] = HomeLoop._leave_to_parent

    def _leave_to_parent(self) -> None:
        self._own = None

    @property
    def is_in_this_process(self) -> bool:
        """Whether the loop belongs to this process. It is False in a forked child."""
        return self._own is not None

    def close(self, reason: str) -> None:
        """Refuse all further calls with this message, from any event loop, because the node has stopped."""
        self._why_closed = reason

    def is_elsewhere(self) -> bool:
        """Return whether the calling code runs in an event loop other than the node's. A stopped node has none."""
        if self._why_closed:
            return True
        return getattr(self._own, THREAD_ID, None) != get_ident() and asyncio.get_running_loop() is not self._loop

    def refusal(self, reason: str) -> OrbitError:
        """Build the error for a call that was made in another event loop, and cannot be passed to the node's loop."""
        if self._why_closed:
            return DrainingError(self._why_closed)
        return ConfigurationError(f"{reason}: call it by OrbitClient(node.url) from here", executed=Executed.NO)

    async def run(self, begin: Callable[[], Coroutine[Any, Any, _Result]], timeout: float) -> _Result:
        """Await `begin()` in the node's event loop, from another loop, and return its result.

        Args:
            begin: returns the coroutine to run.
            timeout: the time limit, in seconds, that the coroutine itself enforces. This method waits only a little
                longer, and then assumes that the node's loop has stopped. For a workflow step or a scheduled call it
                keeps waiting while that loop runs, because their time in queues does not count against the limit.
        """
        self._check_caller()
        if self._own is None:
            raise self.refusal("the node runs in the process that forked this one")
        job = current_job.get()
        if job is not None and job.call is current_call.get() and job.loop is self._own:
            job.check()
            begin = partial(job.serve, begin)
        elif not self._own.is_running():  # a job's loop comes back, although one in virtual time stops between events
            raise self.refusal("the event loop that started the node does not run now")
        if self._why_closed:
            raise DrainingError(self._why_closed)
        turn = threading.Lock()  # the work begins only if the home loop takes this lock before the caller does

        async def work() -> _Result:
            if not turn.acquire(blocking=False):
                raise asyncio.CancelledError
            return await begin()

        answer = asyncio.wrap_future(run_from_thread(work(), self._own))
        try:
            await asyncio.wait([answer], timeout=timeout)
            if turn.acquire(blocking=False):
                problem = f"the node's event loop is blocked or has ended: it did not take the call in {timeout:g} s"
                raise TimeoutError(problem, executed=Executed.NO)
            while not answer.done():
                await asyncio.wait([answer], timeout=_GRACE)
                if not (is_accepted_work() and self._loop.is_running()):
                    break
            if not answer.done() or answer.cancelled():
                raise ConnectionLost("the node's event loop stopped during the call", executed=Executed.MAYBE)
            return answer.result()
        finally:
            turn.acquire(blocking=False)
            answer.cancel()
