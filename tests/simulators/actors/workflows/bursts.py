"""Two bursts of runs on one slow actor with a small mailbox: one under faults, and one after them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.actors import ActorContext, actor
from orbit_lite.actors.workflows.declaring import workflow
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report
from tests.simulators.actors.cluster import FAULTS, TROUBLE, ClusterSimulation
from tests.simulators.actors.programs.client import Clients, virtual_clock
from tests.simulators.faults import draw_weighted
from tests.simulators.kernel import full_plan

BURST_RULES = {"progress": "a burst without faults takes little more than its work, and few of its runs compete"}
#: Runs of a burst for each node, the most of them that may wait in a mailbox, and the seconds of work in each.
_RUNS, _COMPETING, _WORK = 16, 12, 0.05


@dataclass
class Orders:
    numbers: list[int] = field(default_factory=list)


@actor("Stock", mailbox_size=2)
class Stock:
    state: Orders

    async def take(self, number: int) -> int:
        await asyncio.sleep(_WORK)
        self.state.numbers.append(number)
        return self.state.numbers.count(number)


@actor("Buyer")
class Buyer:
    context: ActorContext

    async def _take(self, number: int) -> int:
        return await self.context.actor(Stock, 0).take(number)

    @workflow
    async def buy(self, number: int, is_calm: bool) -> int:
        context, limit = self.context, 4 * _WORK if is_calm else None
        if number % 2:
            return await context.step("call", context.actor(Stock, 0).take, number, timeout=limit)
        if is_calm and number % 8 == 0:  # a fault may fail a plain call
            return await context.step("method", self._take, number, timeout=limit)
        return await context.step("transaction", context.transact, self._take, number, timeout=limit)


def run_bursts(seed: int, nodes: int | None = None, *, config: Any = None, plan: Any = None, **options: Any) -> Report:
    """Simulate bursts of workflow runs on one slow actor for one seed. Takes the arguments of `run_workflows`."""
    simulation = _BurstSimulation(seed, nodes or 3, plan or Plan(4 * full_plan(config).steps, 1), **options)
    with virtual_clock(simulation.world):
        return simulation.run()


class _BurstSimulation(ClusterSimulation):
    def _begin(self) -> None:
        self.registry.register(Stock)
        self.registry.register(Buyer)
        self._callers = self._clients = Clients(self.network)
        self._tasks: list[asyncio.Task[None]] = []
        super()._begin()
        self._burst()

    def _draw_actions(self) -> list[Action]:
        return [*draw_weighted(self.world.stream("faults"), FAULTS, (1.0, 2.0, 4.0), 1.0, TROUBLE)]

    def _burst(self) -> None:
        for _ in range(_RUNS * len(self.nodes)):
            self._tasks.append(self._clients.process.spawn(self._buy(len(self._tasks), self.is_healing)))

    async def _buy(self, number: int, is_calm: bool) -> None:
        while True:
            client = self._clients.of(self._random.choice(self.nodes))
            try:
                run = await client.launch(client.actor(Buyer, number).buy, number, is_calm, id="order")
                if (taken := await run.result()) != 1:
                    self.world.fail("exactly once", f"order {number} has taken {taken} items")
                return
            except InvocationFailed as error:
                self.world.fail("endings", f"order {number} has failed: {error}")
            except OrbitError:
                await asyncio.sleep(1.0)

    def _recover(self) -> None:
        super()._recover()
        world, nodes = self.world, len(self.nodes)
        world.sleep(TROUBLE)  # until the faults' own timers are over
        self._end_faults()
        self._burst()
        end = world.now + 2 * _RUNS * nodes * _WORK + 1.0
        while work := self._open_work():
            world.sleep(_WORK)
            depths = [cell.mailbox.depth for member in self.hosts.values() for cell in member.system._cells.values()]
            if world.now > end or max(depths, default=0) > _COMPETING * nodes:
                world.fail("progress", f"{work}, and {max(depths)} calls wait for one actor")
        self._check_results()

    def _open_work(self) -> str:
        return f"{count} orders are open" if (count := sum(not task.done() for task in self._tasks)) else ""

    def _check_results(self) -> None:
        for task in self._tasks:
            task.result()

    def _count_calls(self) -> int:
        return len(self._tasks)

    _count_lasting_calls = _count_calls
