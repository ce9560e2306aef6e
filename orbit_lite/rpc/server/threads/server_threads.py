"""How a server's calls wait for threads: until a thread is free, and until a cancelled handler's thread has returned.

This module loads no code for threads until a call needs a thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextvars import Context
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, cast

from orbit_lite._base.background import create_task
from orbit_lite._base.runtime.internals import allow_pending, running_loop
from orbit_lite.errors import Executed, LoadShed, Status
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.link.connection import Connection
from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.method import is_health
from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.queueing import QueueWatch
from orbit_lite.rpc.server.routes import Route
from orbit_lite.rpc.server.threads.back_pressure import BackPressure
from orbit_lite.rpc.server.threads.def_handlers import has_in_thread
from orbit_lite.rpc.wire.errors import CODE_METADATA
from orbit_lite.rpc.wire.overload import is_critical, shed_reply

if TYPE_CHECKING:
    from orbit_lite.rpc.server.threads.job import Job
    from orbit_lite.rpc.server.threads.pool import ThreadPool

log = logging.getLogger("orbit_lite.rpc")

#: Most seconds for which the task of `_watch_loop` outlives the last job. A task for each job would cost more.
_WATCH_LINGER = 1.0


class ServerThreads:
    """The thread pools of a server. Each is made at its first use, and has at most `max_threads` threads.

    Args:
        queue: counts the calls that are shed.
    """

    def __init__(self, config: ServerConfig, routes: Mapping[str, Route], queue: QueueWatch) -> None:
        self._config = config
        self._routes = routes
        self._queue = queue
        self._pools: dict[str, ThreadPool] = {}
        self._watch: asyncio.Task[None] | None = None
        self._warnings = LogLimit()
        self._pressure = BackPressure(config.max_waiting // 4)

    @property
    def busy(self) -> int:
        """Number of threads that run a job."""
        return sum(pool.busy for pool in self._pools.values())

    @property
    def waiting(self) -> int:
        """Number of jobs that wait for a thread."""
        return sum(pool.waiting for pool in self._pools.values())

    def jobs(self) -> list[Job]:
        """Return the jobs that run, and those that wait for a thread."""
        return [job for pool in self._pools.values() for job in pool.jobs()]

    def pool(self, path: str) -> ThreadPool:
        """Return the pool of a method."""
        name = path if is_health(path) else "handlers"  # a health check waits for no other method
        if name not in self._pools:
            from orbit_lite.rpc.server.threads.pool import ThreadPool  # noqa: PLC0415  # `in_thread` has loaded it

            self._pools[name] = ThreadPool(self._config.max_threads)
        return self._pools[name]

    # ---------------------------------------------------------------- one job of a running call

    def permit(self, path: str, connection: Connection) -> Callable[[], bool] | None:
        """Return `BackPressure.permits` for a call, or None if its handler does not run in a thread."""
        # The thread of an `async def` handler may call that same method, and holding it back would then hang.
        is_in_thread = path in self._routes and has_in_thread(self._routes[path].func)
        return partial(self._pressure.permits, path, connection) if is_in_thread else None

    def submit(self, job: Job, call: ServerCall[Any, Any]) -> None:
        """Run a job as soon as a thread is free, or shed it after `max_thread_wait` or for lack of memory."""
        job.call = call
        limit = self._config.max_thread_wait
        has_thread = self.pool(call.method.path).submit(job)
        if job.loop is not call.stream.loop:  # a thread runs a loop of its own
            return
        # A later job may finish the first job's work, or clean up.
        is_first = call._use_threads().claim_first(is_in_guard=not call._may_have_run)
        if not has_thread:
            if is_first and limit is not None:
                job.timer = job.loop.call_later(limit, self._shed, job, call, limit)
            self._count_request(job, call, is_first=is_first)
        if self._watch is None or self._watch.done() or self._watch.get_loop() is not job.loop:
            self._watch_loop()

    def _count_request(self, job: Job, call: ServerCall[Any, Any], *, is_first: bool) -> None:
        """Count a call's request against the memory budget until a thread takes the job. That may end a call."""
        jobs = call._use_threads()
        if call.is_over or jobs.withdraw_waiting is not None:
            return

        def withdraw() -> bool:
            if not is_first or not self._has_done_nothing(call) or not self.pool(call.method.path).withdraw(job):
                return False
            job.fail(call._over())
            return True

        def free() -> None:
            jobs.withdraw_waiting = None
            call.stream.free(counted)
            if is_large:
                self._pressure.remove(call.method.path, counted)

        jobs.withdraw_waiting = withdraw
        counted = call.stream.hold(call._request_size)
        if is_large := call._has_large_request:
            self._pressure.add(call.method.path, counted)
        job.after_wait(free)

    def _has_done_nothing(self, call: ServerCall[Any, Any]) -> bool:
        """Return whether only guards and interceptors run before the call's first job."""
        return not call._may_have_run or has_in_thread(self._routes[call.method.path].func)

    def _shed(self, job: Job, call: ServerCall[Any, Any], waited: float) -> None:
        path = call.method.path
        if call.is_over or is_critical(cast(HeaderBlock, call.stream.head).fields) or not self.pool(path).withdraw(job):
            return
        reply = shed_reply(waited)
        if self._has_done_nothing(call):
            told = [pair for pair in reply.metadata if pair[0] != CODE_METADATA]
            job.fail(call.context.refuse(LoadShed(reply.message, metadata=told)))
        else:  # an asynchronous handler has begun, so a retry could repeat its work
            job.fail(LoadShed(reply.message, executed=Executed.MAYBE))
        self._queue.shed += 1
        self._warn(f"shedding calls that wait longer than max_thread_wait, {waited:g} s")

    async def outlast(self, job: Job, call: ServerCall[Any, Any]) -> None:
        """Withdraw a job that was left, or else wait for its thread, whose resources the interceptors free next."""
        if self.pool(call.method.path).withdraw(job):
            # A client mostly cancels at its deadline, just before the server would.
            if call.deadline is not None and (call._is_abandoned or call.status is Status.DEADLINE_EXCEEDED):
                self._warn("waiting calls expire or leave; set max_thread_wait well below the callers' timeout")
        elif not call._has_ended and running_loop() is job.loop is call.stream.loop:  # else nothing would give it up
            if call.is_over:
                call._cancel_expiry()  # a second cancellation could only hit the clean-up of the interceptors
                call.stream.release()  # the client counts this stream as closed, and may open another
            await job.wait_for_thread()

    def _warn(self, text: str) -> None:
        now = monotonic()
        if self._warnings.allows(now):
            log.warning("overloaded: all %d threads (max_threads) are busy: %s", self.busy, text)

    # ---------------------------------------------------------------- stopping

    def endings(self) -> dict[asyncio.Future[None], str]:
        """Return `ThreadPool.endings` for all pools."""
        return {ending: name for pool in self._pools.values() for ending, name in pool.endings().items()}

    def close(self) -> None:
        """Let each thread end as soon as it has no work."""
        for pool in self._pools.values():
            pool.close()

    async def give_up(self) -> bool:
        """Let the handlers end without the threads that still run, and return whether there are such threads."""
        endings = self.endings()
        _give_up(endings)
        watch = self._watch
        if watch is not None and watch.get_loop() is running_loop() and watch.cancel():
            await asyncio.wait([watch])
        return bool(endings)

    def _watch_loop(self) -> None:
        """Give the threads up if the event loop ends although nobody has stopped the server, as when it is mounted.

        `asyncio.run` then cancels all tasks, and waits for them. A handler's task cannot tell that from a timeout, and
        would wait for a stuck thread for ever. So a task that no timeout cancels notices it.
        """

        async def stay_while_busy() -> None:
            await asyncio.sleep(_WATCH_LINGER)
            while self.busy:  # noqa: ASYNC110
                await asyncio.sleep(_WATCH_LINGER)

        def ended(watch: asyncio.Task[None]) -> None:
            if watch.cancelled() and (endings := self.endings()):
                watch.get_loop().call_later(self._config.cancel_grace, _give_up, endings)

        self._watch = create_task(stay_while_busy(), name="in_thread", context=Context())
        self._watch.add_done_callback(ended, context=Context())
        allow_pending(self._watch)


def _give_up(endings: Mapping[asyncio.Future[None], str]) -> None:
    for ending, name in endings.items():
        if ending.cancel():
            log.warning("%s still runs in its thread; the server stops without it", name)
