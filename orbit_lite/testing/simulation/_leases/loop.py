"""The event loop of a simulated process with a clock of its own.

Unlike `Process`, it has no selector and keeps its timers in the world's queue, since heartbeats make very many turns.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any, TypeVarTuple

from orbit_lite.testing.simulation._kernel.world import World

__all__ = ["Loop"]

_Ts = TypeVarTuple("_Ts")

#: Seconds by which each timer is late, so that rounding never makes it seem early.
_LATE = 1e-6
#: How often tasks are cancelled that catch it.
_LAST_ROUNDS = 20


class Loop(asyncio.BaseEventLoop):
    """rate: seconds of its clock in a second of the world. origin: its time when the world began."""

    _ready: deque[asyncio.Handle]

    def __init__(self, world: World, rate: float, origin: float) -> None:
        super().__init__()
        self.set_debug(False)
        self.is_alive = True
        self._world = world
        self.rate = rate
        self._origin = origin
        self._paused_until = 0.0

    def time(self) -> float:
        return self._origin + self._world.now * self.rate

    def call_soon(
        self, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.Handle:
        self._ready.append(handle := asyncio.Handle(callback, args, self, context))
        return handle

    def call_at(
        self, when: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        if when < math.inf:
            self._world.at(max(self._world.now, (when - self._origin) / self.rate) + _LATE, self._fire, timer)
        return timer

    def _fire(self, timer: asyncio.TimerHandle) -> None:
        if self.is_alive and not timer.cancelled():
            self._ready.append(timer)
            self._turn()

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        """Call back in the process, from outside. A dead one does nothing, and a paused one gets to it later."""
        if self.is_alive:
            self._ready.append(asyncio.Handle(callback, arguments, self))
            self._turn()

    @property
    def runs(self) -> bool:
        return self.is_alive and self._world.now >= self._paused_until

    def pause(self, seconds: float, *, timers_last: bool) -> None:
        """Run nothing for some time, from the next callback on. timers_last: then handle messages before timers."""
        self._paused_until = max(self._paused_until, self._world.now + seconds)
        self._world.at(self._paused_until, self._resume, timers_last)

    def _resume(self, timers_last: bool) -> None:
        if timers_last:
            self._ready = deque(sorted(self._ready, key=lambda handle: isinstance(handle, asyncio.TimerHandle)))
        self._turn()

    def _turn(self) -> None:
        ready, now, outer = self._ready, self._world.now, asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            while ready and self.is_alive and now >= self._paused_until:
                if not (handle := ready.popleft()).cancelled():
                    handle._run()
        finally:
            asyncio._set_running_loop(outer)

    def clean_up(self) -> None:
        """Free everything after the run, so that Python does not complain about tasks without an end."""
        self.is_alive, self._paused_until = True, 0.0
        self.set_exception_handler(lambda *_: None)
        for _ in range(_LAST_ROUNDS):
            if not (tasks := asyncio.all_tasks(self)):
                break
            for task in tasks:
                task.cancel()
            self._turn()
        self.is_alive = False
        self.close()
