"""Steps that take objects, retried runs, queues, schedules and stamps, for 0.3.0 and later.

Never change a workflow or its classes: the recorded runs replay this code. Effects are named as in `releases.runs`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any

from orbit_lite import ActorContext, DurableList, Queue, actor, workflow
from releases import runs
from releases.runs import AGES, HOUR, effect, flaky, slow, stuck

Effect = Callable[[str], Awaitable[str]]

#: How the three steps of a `gather` behave: the second overtakes the first, and the third runs when the node dies.
PACES: dict[str, Effect] = {"slow": slow, "quick": effect, "stuck": stuck}
#: The labels of the parcels that `ship` refuses for now.
blocked: set[str] = set()


@dataclass
class Parcel:
    label: str
    pace: str = "quick"
    contents: list[str] = field(default_factory=list)


async def ship(parcel: Parcel) -> str:
    if parcel.label in blocked:
        raise ConnectionError("the road is closed")
    return await PACES[parcel.pace](parcel.label)


async def ship_flaky(parcel: Parcel) -> str:
    return await flaky(parcel.label)


def closure(label: str, pace: str = "quick") -> Callable[[], Awaitable[str]]:
    async def send() -> str:
        return await PACES[pace](label)

    return send


class Carrier:
    """A client of an outside service, with state that each call changes."""

    def __init__(self, label: str, pace: str = "quick") -> None:
        self._label = label
        self._pace = pace
        self._calls = 0

    async def send(self) -> str:
        self._calls += 1
        return await PACES[self._pace](self._label)


@actor("Depot")
class Depot:
    """The workflows in STATUSES run as those of `runs.Flow` do. The signal "go" lets a run go on."""

    context: ActorContext

    def __init__(self) -> None:
        self._carriers = [Carrier(f"client {number}") for number in range(3)]

    async def go(self) -> None:
        self.context.signal("go", None)

    async def _ship(self, label: str) -> str:
        return await self.context.step("ship", ship, Parcel(label))

    async def _loop(self, ask: Callable[[int], Awaitable[str]]) -> list[str]:
        """Make three rounds, and wait before the last."""
        results = []
        for number in range(3):
            if number == 2:
                await self.context.wait("go")
            results.append(await ask(number))
        return results

    # ------------------------------------------------------------ objects

    @workflow
    async def distinct_names(self) -> list[str]:
        results = [
            await self.context.step("dataclass", ship, Parcel("dataclass", contents=["tea"])),
            await self.context.step("closure", closure("closure")),
            await self.context.step("partial", partial(ship, Parcel("partial"))),
            await self.context.step("client", Carrier("client").send),
        ]
        await self.context.wait("go")
        return results

    @workflow
    async def dataclass_loop(self) -> list[str]:
        return await self._loop(lambda number: self._ship(f"dataclass {number}"))

    @workflow
    async def closure_loop(self) -> list[str]:
        return await self._loop(lambda number: self.context.step("ship", closure(f"closure {number}")))

    @workflow
    async def client_loop(self) -> list[str]:
        return await self._loop(lambda number: self.context.step("ship", self._carriers[number].send))

    @workflow
    async def dataclass_gather(self) -> list[str]:
        parcels = [Parcel(f"{pace} dataclass", pace) for pace in PACES]
        return await asyncio.gather(*(self.context.step("ship", ship, parcel) for parcel in parcels))

    @workflow
    async def closure_gather(self) -> list[str]:
        functions = [closure(f"{pace} closure", pace) for pace in PACES]
        return await asyncio.gather(*(self.context.step("ship", function) for function in functions))

    @workflow
    async def client_gather(self) -> list[str]:
        carriers = [Carrier(f"{pace} client", pace) for pace in PACES]
        return await asyncio.gather(*(self.context.step("ship", carrier.send) for carrier in carriers))

    @workflow
    async def client_branches(self) -> list[str]:
        """The second branch asks for its second step before the first branch does."""

        async def branch(pace: str) -> list[str]:
            booked = await self.context.step("ship", Carrier(f"{pace} booking", pace).send)
            paid = await self.context.step("ship", Carrier(f"{pace} payment").send)
            await asyncio.sleep(HOUR)
            return [booked, paid, await self.context.step("ship", Carrier(f"{pace} tip").send)]

        first, second = await asyncio.gather(branch("slow"), branch("quick"))
        return first + second

    @workflow
    async def generated_values(self, label: str = "default") -> list[str]:
        async def echo(parcel: Parcel) -> list[str]:
            return parcel.contents

        values = [str(self.context.uuid()), str(self.context.now()), str(self.context.patched("echo"))]
        saved = await self.context.step("echo", echo, Parcel(label, contents=values))
        await self.context.wait("go")
        if values != saved:
            raise AssertionError(f"the replay has {values} instead of {saved}")
        return [await self._ship(label)]

    # ------------------------------------------------------------ pauses and retries

    @workflow
    async def paused(self) -> list[str]:
        label = "edited" if runs.outside.is_edited else "paused"
        return await self._loop(lambda number: self._ship(f"{label} {number}"))

    @workflow(keep=AGES)
    async def failed(self) -> list[str]:
        return [await self._ship("before failure"), await self.context.step("ship", ship_flaky, Parcel("failure"))]

    @workflow
    async def retried(self) -> list[str]:
        return await self._loop(lambda number: self._ship(f"retried {number}"))

    @workflow
    async def forced(self) -> list[str]:
        """It has refunded after a failure, and was then retried by force."""
        try:
            return await self._loop(lambda number: self._ship(f"forced {number}"))
        except ConnectionError:
            await self.context.step("refund", effect, "refund")
            raise

    # ------------------------------------------------------------ queues

    @workflow(queue=Queue("van", concurrency=1))
    async def tour(self, label: str, seconds: float) -> list[str]:
        left = await self._ship(f"{label} leaves")
        await self.context.sleep(seconds)
        return [left, await self._ship(f"{label} returns")]

    @workflow
    async def awaits_workflows(self) -> list[str]:
        """Of three direct calls of a workflow with a queue, one has returned, and one is under way."""
        return [*await self.tour("a", 0.01), *await self.tour("b", HOUR), *await self.tour("c", 0.01)]

    @workflow
    async def gathers_workflows(self) -> list[str]:
        first, second = await asyncio.gather(self.tour("d", HOUR), self.tour("e", HOUR))
        return first + second

    @workflow
    async def queued_children(self) -> list[str]:
        """The first child has the queue's slot, and the second waits for it."""
        first = asyncio.ensure_future(self.context.step("tour", self.tour, "f", HOUR))
        await self.context.sleep(1)
        second = await self.context.step("tour", self.tour, "g", 0.01)
        return await first + second

    @workflow(queue=Queue("dock", concurrency=1, concurrency_per_key=1))
    async def unload(self, label: str) -> str:
        result = await self._ship(label)
        await self.context.wait("go")
        return result

    @workflow(queue=Queue("ferry", rate="1/1h"), keep=AGES)
    async def cross(self, label: str) -> str:
        return await self._ship(label)


@actor("Calendar")
class Calendar:
    context: ActorContext

    async def go(self) -> None:
        self.context.signal("go", None)

    @workflow(every="0 0 1 1 *", zone="UTC")
    async def yearly(self, due: datetime) -> datetime:
        """It has not fired in the recording. Only its saved row tells a later node that times were missed."""
        return due

    @workflow(every="2s")
    async def often(self) -> str:
        """Its first run is open in the recording, so later times are skipped."""

        async def era() -> str:
            return runs.outside.era

        began = await self.context.step("era", era)
        await self.context.wait("go")
        return began


@dataclass
class Price:
    amount: Decimal = Decimal(0)


@actor("Tariff")
class Tariff:
    """Saves prices in several places. Once `amount` may also be text, only their stamps say that they are numbers."""

    state: Price
    history: DurableList[Price]
    context: ActorContext

    async def change(self, price: Price) -> Price:
        self.state = price
        self.history.append(price)
        return price

    @workflow
    async def revise(self, price: Price) -> list[Price]:
        changed = await self.context.step("change", self.change, price)
        await self.context.sleep(HOUR)
        return [price, changed]


#: The status in which each run of `Depot` is recorded.
STATUSES = {
    **dict.fromkeys(("distinct_names", "dataclass_loop", "closure_loop", "client_loop", "client_branches"), "waiting"),
    **dict.fromkeys(("dataclass_gather", "closure_gather", "client_gather"), "running"),
    **dict.fromkeys(("generated_values", "retried", "forced"), "waiting"),
    **dict.fromkeys(("awaits_workflows", "gathers_workflows", "queued_children"), "waiting"),
    "paused": "paused",
    "failed": "failed",
}
#: Later releases cannot bring these runs to their places: `awaits_workflows` holds the van's slot there, and `resume`
#: accepts changed data.
ONLY_IN_030 = ("gathers_workflows", "queued_children", "paused")
#: The priority of each run of `unload`, in the order of their launches. The first has the slot.
PRIORITIES = {"docked": 0, "early": 0, "late": 0, "urgent": 1}


def run_of(node: Any, name: str) -> Any:
    return node.get_run(getattr(node.actor(Depot, name), name), "run")


async def reach(run: Any, status: str) -> None:
    async with asyncio.timeout(60):
        while await run.status() != status:  # noqa: ASYNC110  # no event tells it
            await asyncio.sleep(0.05)


async def fill_queues(node: Any) -> None:
    dock = node.actor(Depot, "dock")
    for label, priority in PRIORITIES.items():
        run = await node.launch(dock.unload, label, id=label, queue_key="north", priority=priority)
        await reach(run, "waiting" if label == "docked" else "queued")
    for label, status in (("first ferry", "completed"), ("second ferry", "queued")):
        await reach(await node.launch(dock.cross, label, id=label), status)


async def begin(node: Any, without: tuple[str, ...] = ()) -> None:
    """Bring each run to the place where it is recorded."""
    statuses = {name: status for name, status in STATUSES.items() if name not in without}
    runs.outside.era = "old"
    runs.outside.is_edited = False
    for cls in (Depot, Calendar, Tariff):
        node.register(cls)
    blocked.update(("retried 1", "forced 1"))
    for name in statuses:
        await node.launch(getattr(node.actor(Depot, name), name), id="run")
    await node.launch(node.actor(Tariff, "tea").revise, Price(Decimal("1.50")), id="run")
    await fill_queues(node)

    for name in ("retried", "forced"):
        await reach(run_of(node, name), "failed")
    blocked.clear()
    await run_of(node, "retried").retry()
    await run_of(node, "forced").retry(force=True)
    await asyncio.sleep(5)  # a status does not tell a run's short waits from its last one

    runs.outside.is_edited = True
    if "paused" in statuses:
        await run_of(node, "paused").resume()
    for name, status in statuses.items():
        await reach(run_of(node, name), status)
