"""What one call has asked of threads. A call that uses no thread has no such record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from contextlib import AsyncExitStack
from typing import Any, Protocol


class Threads(Protocol):
    """The part of `ServerThreads` that calls and `in_thread` use. It and `Job` import calls, so calls name neither."""

    def permit(self, path: str, connection: Any) -> Callable[[], bool] | None: ...
    def submit(self, job: Any, call: Any) -> None: ...
    async def outlast(self, job: Any, call: Any) -> None: ...


class CallJobs:
    """The jobs that one call has given to threads. Use it only on the call's event loop."""

    __slots__ = ("_closers", "_has_had_job", "withdraw_waiting")

    def __init__(self) -> None:
        self._has_had_job = False  # whether the call has asked for a thread after its guards
        self._closers: dict[object, Callable[[], Awaitable[None]]] = {}  # of the open generators, by their jobs
        #: Set while the call's request counts against the memory budget, because a job waits for a thread.
        self.withdraw_waiting: Callable[[], bool] | None = None

    def withdraw_unbegun(self) -> bool:
        """Withdraw the job for which the call waits, and return True, if that leaves the whole call unrun."""
        return self.withdraw_waiting is not None and self.withdraw_waiting()

    @property
    def generators(self) -> tuple[object, ...]:
        """The jobs whose generators are open."""
        return tuple(self._closers)

    def claim_first(self, *, is_in_guard: bool) -> bool:
        """Record a job, and return whether it is the call's first. A guard's jobs all count as first."""
        if self._has_had_job:
            return False
        self._has_had_job = not is_in_guard
        return True

    def add_generator(self, job: object, close: Callable[[], Awaitable[None]]) -> None:
        """Record a job's generator, so that `close_generators` closes it if the handler leaves it open."""
        self._closers[job] = close

    def forget_generator(self, job: object) -> None:
        """Record that a job's generator has ended."""
        self._closers.pop(job, None)

    async def close_generators(self, spared: Container[object] = ()) -> None:
        """Close the open generators, except those of the jobs in `spared`, and wait for their clean-up."""
        if not self._closers:
            return
        jobs = [job for job in reversed(self._closers) if job not in spared]
        async with AsyncExitStack() as closing:
            for job in jobs:
                closing.push_async_callback(self._closers.pop(job))
