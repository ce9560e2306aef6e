"""Processes of a simulated cluster: each has an event loop of its own, and all share the world's time.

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
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol
from unittest.mock import patch

from orbit_lite.errors import OrbitError
from orbit_lite.testing.clock import VirtualTimeLoop
from orbit_lite.testing.simulation._kernel.world import Violation, World

__all__ = ["Process", "quiet", "repeatable"]

#: Unix time when a run begins.
_BEGIN = 1_800_000_000
#: How often tasks are cancelled that catch it.
_LAST_ROUNDS = 20
#: Rounds of an event loop at one moment after which a task is taken to spin.
_MOST_ROUNDS = 1_000_000


class _Task(asyncio.Task[Any]):
    """A task whose hash is its number, not its address: a TaskGroup cancels its tasks in the order of a set."""

    def __init__(self, numbers: Iterator[int], loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> None:
        self._number = next(numbers)
        super().__init__(work, loop=loop, **options)

    def __hash__(self) -> int:
        return self._number


class _Loop(VirtualTimeLoop):
    _waits_for_new_threads = False

    def __init__(self, world: World) -> None:
        self._world = world
        self.ahead = 0.0  # seconds by which its clock has jumped
        self.rounds = 0
        super().__init__()
        self.set_task_factory(partial(_Task, itertools.count()))

    def time(self) -> float:
        return self._world.now + self.ahead

    def jump(self, seconds: float) -> None:
        self.ahead += seconds
        self._clock_resolution = 1e-6  # more than the rounding errors of `ahead`

    def wait(self) -> None:
        """Return to the world, which runs the next process."""
        self.stop()

    def _run_once(self) -> None:
        self.rounds += 1
        if self.rounds == _MOST_ROUNDS:
            self.rounds = 0
            raise Violation("liveness", "a task runs on and on, and never waits for anything", time=self._world.now)
        super()._run_once()  # type: ignore[misc]  # private to asyncio
        if not self._ready:  # type: ignore[attr-defined]
            self.stop()  # here rather than in `wait`, which would take another round


class Process:
    """A program, which runs whenever there is something for it to do."""

    def __init__(self, world: World) -> None:
        self.loop = _Loop(world)
        self.is_alive = True
        self._is_paused = False
        self._world = world
        self._next = math.inf

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Call back in the process, unless it is dead. A suspended one gets to it later."""
        if self.is_alive:
            self.loop.call_soon(callback, *arguments)
            self._plan()

    def pause(self) -> None:
        """Suspend the process."""
        self._is_paused = True

    def resume(self) -> None:
        """Let a suspended process go on. All timers that were due meanwhile fire now."""
        self._is_paused = False
        self._next = math.inf
        if self.is_alive:
            self._plan()

    def notice(self) -> None:
        """Let the process run if a thread or another process has given its loop something to do."""
        if self.is_alive:
            self._plan()

    @property
    def until_timer(self) -> float:
        """Seconds until its next timer."""
        timers: list[asyncio.TimerHandle] = self.loop._scheduled  # type: ignore[attr-defined]  # private to asyncio
        return min((timer.when() for timer in timers if not timer.cancelled()), default=math.inf) - self.loop.time()

    def skip(self, seconds: float) -> None:
        """Put the clock of this process forward."""
        self.loop.jump(seconds)
        self._plan()

    @property
    def runs(self) -> bool:
        return self.is_alive and not self._is_paused

    def _plan(self) -> None:
        loop: Any = self.loop
        when = (
            self._world.now if loop._ready else loop._scheduled[0].when() - loop.ahead if loop._scheduled else math.inf
        )
        if when < self._next:
            self._next = max(when, self._world.now)
            self._world.at(self._next, self._turn, self._next)

    def _turn(self, planned: float) -> None:
        if planned == self._next and self.runs:
            self._next, self.loop.rounds = math.inf, 0
            self.loop.run_forever()  # until nothing is left to do at this time
            self._plan()

    def kill(self) -> None:
        """End the process: nothing of it runs any more."""
        self.is_alive = False
        self.loop.stop()  # it may be in the middle of a turn

    def clean_up(self) -> None:
        """Free everything after the run, so that Python does not complain about tasks without an end."""
        self.is_alive, self.loop.rounds = False, 0
        self.loop.set_exception_handler(lambda *_: None)
        for _ in range(_LAST_ROUNDS):
            if not (tasks := asyncio.all_tasks(self.loop)):
                break
            for task in tasks:
                task.cancel()
            self.loop.run_forever()
        self.loop.close()


class _Seeded(Protocol):
    """A World, or anything else with a seed and a virtual clock."""

    @property
    def seed(self) -> int: ...

    @property
    def now(self) -> float: ...


@contextmanager
def repeatable(world: _Seeded) -> Iterator[None]:
    """Draw all that is random in the program from the world's seed, and take the time of day from its clock."""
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
    """Reports a logged error as a broken rule, unless a peer or a fault can cause it."""

    def __init__(self, broken: list[Violation], world: World, expected: tuple[type[BaseException], ...]) -> None:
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
def quiet(broken: list[Violation], world: World, expected: tuple[type[BaseException], ...] = ()) -> Iterator[None]:
    """Keep the nodes' log to ourselves, and look for defects in it. expected: errors that actors raise on purpose."""
    log, asyncios = logging.getLogger("orbit_lite"), logging.getLogger("asyncio")
    before = [(logger, logger.level, logger.propagate) for logger in (log, asyncios)]
    defects = _Defects(broken, world, expected)
    for logger in (log, asyncios):
        logger.addHandler(defects)
        logger.setLevel(logging.ERROR)
        logger.propagate = False
    try:
        yield
    finally:
        for logger, level, propagate in before:
            logger.removeHandler(defects)
            logger.setLevel(level)
            logger.propagate = propagate
