"""`SimulatedCluster`, the first argument of a test with `@simulate`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from contextvars import Context
from typing import Any, TypeVar

from orbit_lite.actors import ActorAccess
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.registry import ActorGroup, classes_in
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.jobs.local_nodes import local_nodes
from orbit_lite.node.testing.scenarios.client import is_checking
from orbit_lite.node.testing.scenarios.run import ScenarioSimulation

_ActorClass = TypeVar("_ActorClass", bound=type | ActorGroup)
_Check = TypeVar("_Check", bound=Callable[[], object])


class SimulatedCluster(ActorAccess):
    """A test's client of simulated nodes that fail at random.

    Like any client, it has `actor`, `transact`, `find`, `launch`, `watch` and `events`. A call without a short
    `timeout` is retried until the faults let it through, if that is safe.
    """

    def __init__(self, simulation: ScenarioSimulation) -> None:
        self._simulation = simulation
        self._watchers: list[asyncio.Task[None]] = []
        self._is_ending = False

    @property
    def seed(self) -> int:
        """The seed from which this simulation run draws its random faults and delays."""
        return self._simulation.world.seed

    def _way(self) -> ActorCaller:
        return self._simulation.client

    def register(self, cls: _ActorClass, /, **given: Any) -> _ActorClass:
        """Host an actor class on every node.

        Args:
            given: the arguments of the class's constructor, such as a fake service.

        Raises:
            ConfigurationError: the first call has already started the nodes.
        """
        if self._simulation.has_begun:
            raise ConfigurationError("the nodes run already: register actors before the first call")
        self._simulation.registry.register(cls, **given)
        return cls

    def always(self, check: _Check) -> _Check:
        """Register an invariant: fail the test as soon as `check()` raises, or returns a false value other than None.

        A plain function is called after every event of the simulation. An `async def` function may call actors, and is
        called again after the cluster has committed changes.
        """
        if not callable(check):
            raise ConfigurationError("`always` takes a function, as in always(lambda: len(charges) <= 1)")
        if inspect.isawaitable(result := check()):
            watcher = self._watch(check, result)
            self._watchers.append(asyncio.create_task(watcher, name="invariant", context=Context()))
        else:
            _judge(check, result)
            self._simulation.checks.append(lambda: _judge(check, check()))
        return check

    async def restart(self, *, actors: Iterable[type | ActorGroup] = ()) -> None:
        """Restart one node after another, so that old and new code run side by side.

        Args:
            actors: classes to deploy, as for `MemoryNode.restart`.
        """
        await self._simulation.roll_out(classes_in(actors))

    async def settle(self) -> None:
        """End all faults, and wait until the nodes are idle and no scheduled call is due within the next minute.

        Repeating scheduled calls are ignored. The wait ends after two virtual minutes at the latest.
        """
        await self._simulation.settle()

    async def _watch(self, check: Callable[[], Any], result: Awaitable[object]) -> None:
        is_checking.set(True)
        simulation, is_last = self._simulation, False
        try:
            while True:
                simulation.changed.clear()
                _judge(check, await result)
                if is_last:
                    return
                if not self._is_ending:
                    await simulation.changed.wait()
                result, is_last = check(), self._is_ending
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001  # `pytest.fail` raises no Exception
            simulation.failure = simulation.failure or error

    async def _run(self, test: Awaitable[object]) -> None:
        """Run the test, and then wait until the nodes are idle. The test's invariants are checked until that end."""
        __tracebackhide__ = True
        local_nodes.add(self._way(), self._simulation.registry.__contains__, is_in_memory=True)
        try:
            await test
            await self.settle()
            self._is_ending = True
            self._simulation.changed.set()
            await asyncio.gather(*self._watchers)
        finally:
            local_nodes.discard(self._way())


def _judge(check: Callable[[], object], result: object) -> None:
    __tracebackhide__ = True
    if result is not None and not result:
        try:
            name = inspect.getsourcelines(check)[0][0].strip() if check.__name__ == "<lambda>" else check.__name__
        except (AttributeError, OSError):
            name = repr(check)
        raise AssertionError(f"an invariant does not hold: {name}")
