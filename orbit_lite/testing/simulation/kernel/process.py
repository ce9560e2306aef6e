"""Processes of a simulated cluster: each is an event loop, and all share the world's time.

So a process can be killed between two of its steps, without any of its code running afterwards, and suspended while the
others go on.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import random
import secrets
import selectors
import time
import uuid
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context
from functools import partial
from heapq import heappop, heappush
from typing import Any, Protocol, TypeVarTuple
from unittest.mock import patch

from orbit_lite._base.runtime.internals import ManualLoop, run_handle
from orbit_lite.errors import OrbitError
from orbit_lite.testing.clock import VirtualTimeLoop, on_tick
from orbit_lite.testing.simulation.kernel.world import Violation, World

_Ts = TypeVarTuple("_Ts")

#: Unix time when a run begins.
_BEGIN = 1_800_000_000
#: How often tasks are cancelled that catch it.
_LAST_ROUNDS = 20
#: Rounds of an event loop at one moment after which a task is taken to spin.
_MOST_ROUNDS = 1_000_000


class _Task(asyncio.Task[Any]):
    """A task whose hash is a serial number instead of its memory address, so that runs are reproducible.

    A TaskGroup keeps its tasks in a set, and cancels them in the set's order. That order depends on their hashes.
    """

    def __init__(self, numbers: Iterator[int], loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> None:
        self._number = next(numbers)
        super().__init__(work, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


class Process(ManualLoop, VirtualTimeLoop):
    """A simulated process: an event loop that the `World` runs whenever the loop has something to do.

    Attributes:
        name: the process's address in a network.
        rate: the seconds that its clock advances in one second of the world.
        ahead: the offset of its clock, in seconds.
        runs: whether the process is neither dead nor paused.
    """

    def __init__(self, world: World, name: str = "", *, rate: float = 1.0, ahead: float = 0.0) -> None:
        super().__init__()
        self.world = world
        self.name = name
        self.rate = rate
        self.ahead = ahead
        self.is_alive = self.runs = True
        self._numbers = itertools.count()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._next = math.inf  # the world's time of the next turn
        self._is_in_turn = False
        self._paused_until = 0.0
        self.set_debug(False)
        self.set_task_factory(partial(_Task, itertools.count()))
        world.clean_ups.append(self.clean_up)

    # ------------------------------------------------------------ from outside

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Schedule a callback in the process, unless it is dead. A paused process runs it after resuming."""
        if self.is_alive:
            self.call_soon(callback, *arguments)

    def call_now(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Call the callback at once if the process is neither paused nor dead. Otherwise schedule it with `post`.

        A callback that is called at once runs outside the process's event loop, so it must not rely on
        `asyncio.get_running_loop()`.
        """
        if self.runs:
            callback(*arguments)
        else:
            self.post(callback, *arguments)

    def spawn(self, work: Coroutine[Any, Any, Any], name: str | None = None) -> asyncio.Task[Any]:
        """Start a task that inherits no context from its caller."""
        return self.create_task(work, name=name, context=Context())

    def pause(self, seconds: float = math.inf) -> None:
        """Suspend the process for some time, from the next callback on. Afterwards, messages come before timers."""
        self.runs = False
        self.stop()
        self._paused_until = max(self._paused_until, self.world.now + seconds)
        if seconds < math.inf:
            self.world.after(seconds, self._end_pause)

    def _end_pause(self) -> None:
        if self.world.now >= self._paused_until and self.is_alive and not self.runs:
            self.world.note(self.name, "goes on")
            self.resume()

    def resume(self) -> None:
        """Let a paused process go on. All timers that were due meanwhile fire now."""
        if self.is_alive and not self.runs:
            self.runs, self._paused_until, self._next = True, 0.0, math.inf
            self.notice()

    def kill(self) -> None:
        """End the process: no further callback of it runs."""
        self.is_alive = self.runs = False
        self.stop()

    def set_clock(self, *, rate: float | None = None, jump: float = 0.0) -> None:
        """Change the speed of the clock, or put it forward."""
        before, self.rate = self.rate, self.rate if rate is None else rate
        self.ahead += jump + self.world.now * (before - self.rate)
        self.notice()

    def clean_up(self) -> None:
        """Free everything after the run, so that Python does not complain about tasks without an end."""
        self.kill()
        self.set_exception_handler(lambda *_: None)
        for _ in range(_LAST_ROUNDS):
            if not (tasks := asyncio.all_tasks(self)):
                break
            for task in tasks:
                task.cancel()
            self.run_forever()
        self.close()

    def __del__(self) -> None:
        """Do nothing. asyncio would warn of an unclosed event loop here, but this loop has no files to close."""

    # ------------------------------------------------------------ as an event loop

    def time(self) -> float:
        return self.world.now * self.rate + self.ahead

    def jump(self, seconds: float) -> None:
        self.set_clock(jump=seconds)

    def _new_selector(self) -> selectors.BaseSelector:
        return getattr(selectors, "PollSelector", selectors.SelectSelector)()  # these take no file descriptor

    def call_soon(
        self, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.Handle:
        self.ready.append(handle := asyncio.Handle(callback, args, self, context))
        if not self._is_in_turn:
            self.notice()
        return handle

    def call_at(
        self, when: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when := on_tick(when), callback, args, self, context)
        heappush(self._timers, (when, next(self._numbers), timer))
        if not self._is_in_turn:
            self.notice()
        return timer

    def stop(self) -> None:
        """Make this process return control to the simulation as soon as its running callback has ended.

        The simulation can then act, for example inject a fault, before the process runs its next callback.
        """
        self._is_in_turn = False

    # ------------------------------------------------------------ turns

    def next_timer(self) -> float:
        """Return the world's time at which the next timer is due."""
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heappop(timers)
        due = timers[0][0] if timers else math.inf
        when = (due - self.ahead) / self.rate
        while when * self.rate + self.ahead < due:  # a rounding error
            when += math.ulp(when) + math.ulp(due)
        return when

    def notice(self) -> None:
        """Schedule this process's next turn in the simulation, for the time when its next callback or timer is due.

        Call this after a real thread has added a callback to the process's event loop.
        """
        now = self.world.now
        if self.runs and (when := now if self.ready else max(now, self.next_timer())) < self._next:
            self._next = when
            self.world.at(when, self._turn, when)

    def _turn(self, planned: float) -> None:
        if planned == self._next and self.runs:
            self.run_forever()
            self._next = math.inf
            self.notice()

    def _take_due_timers(self) -> None:
        timers, now = self._timers, self.time()
        while timers and timers[0][0] <= now:
            self.ready.append(heappop(timers)[2])

    def run_callbacks(self) -> None:
        """Run the callbacks and timers that are due now, in asyncio's order, until none is left.

        Raises Violation if the callbacks keep scheduling further callbacks without end.
        """
        ready, self._is_in_turn = self.ready, True
        for _ in range(_MOST_ROUNDS):
            self.poll_sockets()
            self._take_due_timers()
            for _ in range(len(ready)):
                if not (handle := ready.popleft()).cancelled():
                    run_handle(handle)
                if not self._is_in_turn:
                    return
            if not ready:
                self._is_in_turn = False
                return
        raise Violation("liveness", "a task runs on and on, and never waits for anything", time=self.world.now)


class _Seeded(Protocol):
    """A World, or anything else with a seed and a virtual clock."""

    @property
    def seed(self) -> int: ...

    @property
    def now(self) -> float: ...


@contextmanager
def repeatable(world: _Seeded) -> Iterator[None]:
    """Within the block, make random values and the time of day depend only on the simulation.

    `random`, `secrets` and `uuid.uuid4` draw from the seed of `world`. `time.time`, `time.time_ns` and
    `time.monotonic_ns` follow its virtual clock.
    """
    state = random.getstate()
    random.seed(f"{world.seed}/program")

    def unix_time() -> float:
        return _BEGIN + world.now

    def text(size: int = 16) -> str:
        return f"{random.getrandbits(8 * size):0{2 * size}x}"

    with (
        patch.object(secrets, "token_hex", text),
        patch.object(secrets, "token_urlsafe", text),
        patch.object(secrets, "randbits", random.getrandbits),
        patch.object(uuid, "uuid4", lambda: uuid.UUID(int=random.getrandbits(128), version=4)),
        patch.object(time, "time", unix_time),
        patch.object(time, "time_ns", lambda: int(unix_time() * 1e9)),
        patch.object(time, "monotonic_ns", lambda: int(world.now * 1e9)),
    ):
        try:
            yield
        finally:
            random.setstate(state)


class _Defects(logging.Handler):
    """A logging handler that records each unexpected exception in the log as a `Violation`.

    The classes in `expected` are ignored. So is every OrbitError except InternalError, because a peer or a fault can
    cause such errors.
    """

    def __init__(self, broken: list[Exception], world: World, expected: tuple[type[BaseException], ...]) -> None:
        super().__init__(logging.ERROR)
        self._expected: tuple[type[BaseException], ...] = (OrbitError, *expected)
        self._broken = broken
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if error is not None and (not isinstance(error, self._expected) or type(error).__name__ == "InternalError"):
            problem = f"{record.getMessage()}: {type(error).__name__}: {error}"
            self._broken.append(Violation("no crash", problem, time=self._world.now))


@contextmanager
def quiet(broken: list[Exception], world: World, expected: tuple[type[BaseException], ...] = ()) -> Iterator[None]:
    """Hide the nodes' log output, and add a `Violation` to `broken` for each unexpected error that they log.

    Args:
        expected: errors that actors raise on purpose.
    """
    defects = _Defects(broken, world, expected)
    with ExitStack() as undo:
        for logger in map(logging.getLogger, ("orbit_lite", "asyncio")):
            undo.enter_context(patch.object(logger, "propagate", False))
            undo.callback(logger.setLevel, logger.level)
            undo.callback(logger.removeHandler, defects)
            logger.addHandler(defects)
            logger.setLevel(logging.ERROR)
        yield
