"""An asyncio event loop in virtual time: hours of timers pass in milliseconds, and every run is the same.

    from orbit_lite.testing.clock import run

    @virtual_time
    async def test_a_lease_runs_out() -> None:
        await asyncio.sleep(3600)       # returns at once, and loop.time() and time.time() are an hour later

When nothing is left to run, the clock jumps to the next timer. Without a timer nothing can ever happen again, which
raises `Deadlock`. Work for other threads (`run_in_executor`) runs in the loop's own thread, also in virtual time:
`work_time` seconds after the call, one job at a time per executor. This loop does not support sockets.

`@blocking` methods and the `def` endpoints of FastAPI run on real threads. While one works, or another thread of the
test that is no daemon, a jump takes as much real time as it skips. So a quick function takes no virtual time, and a
slow one meets its time limit.
"""

from __future__ import annotations

import asyncio
import contextvars
import math
import selectors
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from functools import partial, wraps
from typing import Any, ParamSpec, Protocol, TypeVar, TypeVarTuple, runtime_checkable
from unittest.mock import patch

from orbit_lite._base.background import has_working_threads
from orbit_lite._base.runtime.internals import next_timer, set_clock_resolution
from orbit_lite.testing.threads import POLL, NewThreads

_P = ParamSpec("_P")
_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")


_TICK = 1e-9


class Deadlock(Exception):
    """All tasks wait, and nothing can wake them: no timer, no thread, no socket."""


def on_tick(when: float) -> float:
    """Round the time of a timer up to a whole nanosecond, so that it never fires early.

    Otherwise a callback that checks the clock might seem early because of a rounding error, and wait again forever.
    """
    if not math.isfinite(when):
        return when
    ticks = math.ceil(when / _TICK)
    return ticks * _TICK if ticks * _TICK >= when else (ticks + 1) * _TICK


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer instead of waiting for it.

    Args:
        work_time: the virtual seconds that each job of an executor takes. It may be changed while the loop runs.
    """

    def __init__(self, *, work_time: float = 0.0) -> None:
        self._now = 0.0
        self.work_time = work_time
        self._free_at: dict[Executor | None, float] = {}
        super().__init__(self._new_selector())
        set_clock_resolution(self, _TICK / 10)

    def _new_selector(self) -> selectors.BaseSelector:
        return _Jumps(self)

    def time(self) -> float:
        """Return the virtual seconds since the loop was created."""
        return self._now

    def call_at(
        self, when: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        """Schedule a timer on a whole nanosecond."""
        return super().call_at(on_tick(when), callback, *args, context=context)

    def wait(self) -> None:
        """Advance the virtual clock to the next timer, without running it. Raises Deadlock if none will ever be due."""
        if (timer := next_timer(self)) is None:
            raise Deadlock("nothing can happen any more; look at asyncio.all_tasks()")
        if math.isinf(timer):
            raise Deadlock("only what never comes is waited for; look at asyncio.all_tasks()")
        self._now = max(self._now, timer)
        # After some days the clock's last digit is larger than the resolution, and a due timer would never fire.
        set_clock_resolution(self, max(_TICK / 10, math.ulp(self._now)))

    def jump(self, seconds: float) -> None:
        """Let time pass without running any timer, as when a machine is suspended."""
        self._now += seconds

    def run_in_executor(self, executor: Executor | None, func: Callable[[*_Ts], _T], *args: *_Ts) -> asyncio.Future[_T]:
        """Schedule `func(*args)` to run in the loop's own thread, not in `executor`. Return a future for its result.

        The jobs of one executor run one after another, and each takes `work_time` virtual seconds.
        """
        done: asyncio.Future[_T] = self.create_future()
        at = self._free_at[executor] = max(self.time(), self._free_at.get(executor, 0.0)) + self.work_time
        self.call_at(at, self._work, done, partial(func, *args))
        return done

    def _work(self, done: asyncio.Future[Any], job: Callable[[], Any]) -> None:
        try:
            result = job()  # even if nobody waits any more: a thread's job cannot be cancelled either
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as error:  # noqa: BLE001  (it belongs to the caller that waits)
            if not done.done():
                done.set_exception(error)
        else:
            if not done.done():
                done.set_result(result)


class _Jumps(selectors.DefaultSelector):
    """A selector that advances the loop's virtual clock instead of sleeping. It waits only while threads work."""

    def __init__(self, loop: VirtualTimeLoop) -> None:
        super().__init__()
        self._loop = loop
        self._new_threads_work = NewThreads(lambda other: other is loop).do_work
        self._waited = 0.0  # real seconds since the last jump

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(0)
        if events or timeout == 0:
            return events
        while not events and (timeout is None or self._waited < timeout):
            if not (has_working_threads(self._loop) or self._new_threads_work()):
                events = super().select(0)  # a thread may have called the loop just before it came to rest
                break
            began = time.monotonic()
            events = super().select(POLL)
            self._waited += time.monotonic() - began
        if not events:
            self._waited = 0.0
            self._loop.wait()
        return events


def run(scenario: Coroutine[Any, Any, _T], *, work_time: float = 0.0) -> _T:
    """Run a coroutine to its end in virtual time. Raises what it raises, or Deadlock."""
    with asyncio.Runner(loop_factory=lambda: VirtualTimeLoop(work_time=work_time)) as runner:
        loop, began = runner.get_loop(), time.time()
        with patch.multiple(time, time=lambda: began + loop.time(), time_ns=lambda: int(time.time() * 1e9)):
            return runner.run(scenario)


@runtime_checkable
class Stage(Protocol):
    """The interface of a MemoryNode or MemoryCluster that `@virtual_time` uses.

    If a test gets such an object as an argument, the decorator runs the test by passing it to the object's `play`.
    """

    def play(self, work: Coroutine[Any, Any, _T]) -> _T:
        """Run the coroutine to its end in virtual time."""
        ...


def virtual_time(test: Callable[_P, Coroutine[Any, Any, _T]]) -> Callable[_P, _T]:
    """Turn an async test into one that runs in virtual time. It needs no pytest plugin, and may use fixtures.

    A MemoryNode or MemoryCluster among its arguments runs as long as the test.
    """

    @wraps(test)
    def run_test(*args: _P.args, **named: _P.kwargs) -> _T:
        stage = next((argument for argument in (*args, *named.values()) if isinstance(argument, Stage)), None)
        return (run if stage is None else stage.play)(test(*args, **named))

    return run_test
