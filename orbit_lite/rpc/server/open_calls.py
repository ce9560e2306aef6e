"""Describe the calls whose handlers have not ended. Nothing is recorded for this while they run."""

from __future__ import annotations

import asyncio
import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from time import monotonic
from typing import TYPE_CHECKING, Any

from orbit_lite._base.runtime.stacks import awaiting_frames, describe_frames, thread_frames
from orbit_lite.errors import Status, quote
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.tls import CallerIdentity

if TYPE_CHECKING:
    from orbit_lite.rpc.server.threads.job import Job


@dataclass(frozen=True, slots=True)
class OpenCall:
    """One entry of `Server.open_calls()`. Its text is one line. It has no metadata and no message.

    `where` begins with `waits at` for a handler that awaits, `its thread is at` for one in a function with `in_thread`,
    and `runs at` for one that holds the event loop. It says `no thread is free` while the call waits for a thread. The
    stack ends where the handler awaits another task. Of a deep stack, it has five frames at each end.

    Attributes:
        method: the method's path.
        identity: the caller, if a certificate or a guard has identified it.
        age: the seconds since the call arrived.
        time_left: the seconds until its deadline, negative after it. None without a deadline.
        received: how many requests the handler has taken.
        sent: how many replies the handler has given.
        status: None, unless the call is over for its caller, and only the handler goes on.
        where: the handler's stack, such as `waits at shop.py:12 get > locks.py:213 wait`. Its wording may change.
    """

    method: str
    peer: Peer
    identity: CallerIdentity | None
    age: float
    time_left: float | None
    received: int
    sent: int
    status: Status | None
    where: str

    def __str__(self) -> str:
        caller = str(self.peer)
        if self.identity is not None:  # a guard may have set an object of its own, whose text could have a token
            caller += f" ({quote(str(getattr(self.identity, 'name', 'identified')))})"
        if self.status is not None:
            state = f"over with {self.status.name}"
        else:
            state = "no deadline" if self.time_left is None else f"{self.time_left:.1f} s left"
        counts = f"{self.received} received, {self.sent} sent"
        return f"{quote(self.method)} from {caller}, {self.age:.1f} s old, {state}, {counts}; {self.where}"


def describe_calls(calls: Mapping[asyncio.Task[None], ServerCall[Any, Any]], jobs: Iterable[Job]) -> list[OpenCall]:
    """Describe the calls, the oldest first. Call it on their loop's thread, where it may interrupt a handler.

    Args:
        jobs: those that run in a thread, or wait for one.
    """
    jobs_of = defaultdict(list)
    for job in jobs:
        jobs_of[job.call].append(job)
    now = monotonic()
    return [
        OpenCall(
            method=call._head.path,
            peer=call.peer,
            identity=call.caller,
            age=now - call._started,
            time_left=None if call.deadline is None else call.deadline.at - now,
            received=call._received,
            sent=call._sent,
            status=Status.CANCELLED if call._is_abandoned else call.status,
            where=_where(task, jobs_of[call]) if call._has_stepped else "has not begun",
        )
        for task, call in sorted(calls.items(), key=lambda item: item[1]._started)
    ]


def _where(task: asyncio.Task[None], jobs: Sequence[Job]) -> str:
    coroutine: Any = task.get_coro()
    if getattr(coroutine, "cr_running", False):
        return f"runs at {describe_frames(thread_frames(threading.get_ident(), coroutine.cr_code))}"
    of_task = f"waits at {describe_frames(awaiting_frames(coroutine), with_callee=True)}"
    return "; ".join([of_task, *map(_where_in_thread, jobs)])


def _where_in_thread(job: Job) -> str:
    return "no thread is free" if job.thread is None else f"its thread is at {describe_frames(job.frames())}"
