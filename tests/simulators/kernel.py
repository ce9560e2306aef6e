"""What our own simulators need besides the library's kernel, `orbit_lite.testing.simulation.kernel`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from orbit_lite.testing.simulation.kernel.driver import Driver, Plan, Report
from orbit_lite.testing.simulation.kernel.network import Call, Link, Network, settle
from orbit_lite.testing.simulation.kernel.process import Process, quiet, repeatable
from orbit_lite.testing.simulation.kernel.world import World
from orbit_lite.testing.simulation.simulation_config import SimulationConfig


def full_plan(config: SimulationConfig | None) -> Plan:
    """Return the `Plan` for a complete simulation run: with all its steps, clients and faults."""
    config = config or SimulationConfig()
    return Plan(config.steps, config.clients)


@contextmanager
def running(world: World, expected: tuple[type[BaseException], ...] = ()) -> Iterator[None]:
    """Wrap a simulation run: hide the nodes' logs, seed all randomness, and free the simulated processes on exit.

    Args:
        expected: errors that actors raise on purpose, so that logging them does not fail the run.
    """
    with quiet(world.broken, world, expected), repeatable(world):
        try:
            yield
        finally:
            world.clean_up()


class TaskDriver(Driver):
    """The base class of simulators whose nodes have tasks. It runs them inside `running`."""

    #: Errors that actors raise on purpose.
    _expected: tuple[type[BaseException], ...] = ()

    def run(self) -> Report:
        with running(self.world, self._expected):
            return super().run()


class StallingProcess(Process):
    """A process with two more ways to stall: a callback that blocks, and a pause after which timers come first."""

    _timers_last = True

    def block(self, seconds: float) -> None:
        """Let the running callback take time, as `time.sleep` does: its clock advances, and nothing else runs."""

        def catch_up() -> None:
            self.ahead -= seconds  # the world's time has passed now

        self.ahead += seconds
        busy = max(self._paused_until - self.world.now, 0.0) + seconds
        self.world.after(busy, catch_up)
        self.pause(busy)

    def pause(self, seconds: float = math.inf, *, timers_last: bool = True) -> None:
        """Suspend the process for some time, from the next callback on.

        Args:
            timers_last: whether the process handles waiting messages before due timers when it resumes.
        """
        self._timers_last = timers_last
        super().pause(seconds)

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        if self.is_alive and not self.runs and not self._timers_last:
            self._take_due_timers()
        super().post(callback, *arguments)


def start_call(
    network: Network[Any], link: Link, serve: Callable[[Call], object], post: Callable[..., object], timeout: float
) -> asyncio.Future[Any]:
    """Start a `Call`, and return a future for its answer or error.

    Args:
        post: schedules a callback in the caller's process.
    """
    answer = asyncio.get_running_loop().create_future()
    Call(network, link, serve, partial(post, settle, answer), timeout)
    return answer
