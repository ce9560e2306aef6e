"""How the recorded runs of `releases.depot` must end. test_shop.py checks that wherever a release has saved them."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal

from orbit_lite import ActorContext, DurableList, actor, workflow
from releases import runs
from releases.depot import PRIORITIES, Calendar, Depot, run_of
from releases.runs import HOUR

KINDS = ("dataclass", "closure", "client")
#: ":old" marks what the release did and saved, and ":new" what is left to do.
RESULTS = {
    "distinct_names": ["dataclass:old", "closure:old", "partial:old", "client:old"],
    **{f"{kind}_loop": [f"{kind} 0:old", f"{kind} 1:old", f"{kind} 2:new"] for kind in KINDS},
    **{f"{kind}_gather": [f"slow {kind}:old", f"quick {kind}:old", f"stuck {kind}:new"] for kind in KINDS},
    "client_branches": [
        *("slow booking:old", "slow payment:old", "slow tip:new"),
        *("quick booking:old", "quick payment:old", "quick tip:new"),
    ],
    "generated_values": ["default:new"],
    **{name: [f"{name} 0:old", f"{name} 1:old", f"{name} 2:new"] for name in ("paused", "retried", "forced")},
    "failed": ["before failure:old", "failure:new"],
    "awaits_workflows": [
        *("a leaves:old", "a returns:old", "b leaves:old"),
        *("b returns:new", "c leaves:new", "c returns:new"),
    ],
    "gathers_workflows": ["d leaves:old", "d returns:new", "e leaves:old", "e returns:new"],
    "queued_children": ["f leaves:old", "f returns:new", "g leaves:new", "g returns:new"],
}
#: The effects of the runs that wait for the dock, in the order of their turns.
UNLOADED = ["urgent", "early", "late"]


@dataclass
class Price:
    """The recorded class has only `Decimal`. Without its stamp, an amount would come back as text."""

    amount: Decimal | str = Decimal(0)


@actor("Tariff")
class Tariff:
    state: Price
    history: DurableList[Price]
    context: ActorContext

    async def show(self) -> list[Price]:
        return [self.state, *await self.history.slice(0, 10)]

    async def change(self, price: Price) -> Price:
        raise AssertionError("the release has saved this step")

    @workflow
    async def revise(self, price: Price) -> list[Price]:
        changed = await self.context.step("change", self.change, price)
        await self.context.sleep(HOUR)
        return [price, changed]


async def check_steps(caller, results):
    if "paused" in results:
        assert await run_of(caller, "paused").status() == "paused"
        await run_of(caller, "paused").resume()
    assert await run_of(caller, "failed").status() == "failed"
    await run_of(caller, "failed").retry()
    for name in results:
        await caller.actor(Depot, name).go()
    for name, result in results.items():
        assert await run_of(caller, name).result(30) == result, name


async def check_queues(caller):
    dock = caller.actor(Depot, "dock")
    statuses = [await caller.get_run(dock.unload, label).status() for label in PRIORITIES]
    assert statuses == ["waiting", "queued", "queued", "queued"]
    await dock.go()
    results = [await caller.get_run(dock.unload, label).result(30) for label in PRIORITIES]
    assert results == ["docked:old", "early:new", "late:new", "urgent:new"]
    assert [effect for effect in runs.outside.effects if effect in UNLOADED] == UNLOADED
    assert await caller.get_run(dock.cross, "second ferry").result(30) == "second ferry:new"


async def check_schedules(caller):
    calendar = caller.actor(Calendar, "schedule")
    [open_run] = [run async for run in caller.runs(calendar.often)]
    await calendar.go()
    assert await open_run.result(30) == "old"

    made_up = []
    async with asyncio.timeout(30):
        while not made_up:
            await asyncio.sleep(0.02)
            made_up = [run async for run in caller.runs(calendar.yearly)]
    [latest] = made_up
    assert (await latest.result(30)).year > 2021


async def check_stamps(caller):
    tariff = caller.actor(Tariff, "tea")
    prices = [Price(Decimal("1.50"))] * 2
    assert await tariff.show() == prices
    assert await caller.get_run(tariff.revise, "run").result(30) == prices


async def check_all(caller, without):
    """Finish all runs but those that the recording lacks. Return the effects that they must have had meanwhile."""
    results = {name: result for name, result in RESULTS.items() if name not in without}
    await check_steps(caller, results)
    await check_queues(caller)
    await check_schedules(caller)
    await check_stamps(caller)
    of_steps = [item.removesuffix(":new") for result in results.values() for item in result if item.endswith(":new")]
    return [*of_steps, *UNLOADED, "second ferry"]
