"""An outage of the database delays runs. It uses up no retry, and neither cancels nor repeats an outside step."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from orbit_lite import ActorContext, DurableDict, OrbitNode, actor, workflow
from orbit_lite.actors.registry import actor_type_of
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.testing.postgres import LocalPostgres
from tests.actors.store.postgres.faults import Link, hurry
from tests.helpers.bank import Balance, Funds
from tests.helpers.waiting import until


@dataclass
class World:
    """What the steps do outside the cluster. events: how often each has happened."""

    events: Counter[str] = field(default_factory=Counter)
    may_go_on: bool = False

    async def pause(self, name: str) -> None:
        self.events[name] += 1
        try:
            await until(lambda: self.may_go_on)
        except asyncio.CancelledError:
            self.events["cancelled"] += 1
            raise


world = World()


@pytest.fixture(autouse=True)
def _new_world(monkeypatch: pytest.MonkeyPatch) -> None:
    hurry(monkeypatch)
    world.events.clear()
    world.may_go_on = False


@actor("Till", invocation_timeout=2)
class Till(Funds):
    pass


@actor("Clerk")
class Clerk:
    state: Balance
    context: ActorContext

    async def book(self, key: str) -> int:
        await world.pause(key)
        try:
            return await self.context.actor(Till, key).add(5)
        except OrbitError:
            raise LookupError("no till") from None
        finally:
            world.events["booked"] += 1


async def send(name: str) -> str:
    await world.pause(name)
    world.events["sent"] += 1
    if name == "declined":
        raise ValueError(name)
    return name


@actor("Sale")
class Sale:
    context: ActorContext
    lines: DurableDict[str, int]

    async def on_deactivate(self) -> None:
        world.events["deactivated"] += 1

    async def fill(self) -> None:
        self.lines["apples"] = 5

    async def read_row(self, key: str) -> int:
        await world.pause(key)
        return await self.lines.get("apples", 0)

    async def book(self, key: str) -> int:
        try:
            return await self.context.actor(Clerk, key).book(key)
        except Exception:  # noqa: BLE001
            raise RuntimeError("no clerk") from None

    async def find(self, key: str) -> int:
        await world.pause(key)
        return 5 + len([key async for key, _ in self.context.find(Balanced)])

    async def refuse(self) -> None:
        await world.pause("refuse")
        raise ValueError("no")

    async def remind(self) -> None:
        self.context.later("book", "later", after=0, name="reminder")

    @workflow
    async def sell(self, kind: str, timeout: float | None = None) -> int:
        step = self.context.step
        if kind == "outside":
            return await step("pay", book_outside, self.context.actor(Clerk, kind), kind, timeout=timeout)
        if kind == "transaction":
            return await step("pay", self.context.transact, self.book, kind, timeout=timeout)
        if kind == "call":
            return await step("pay", self.context.actor(Clerk, kind).book, kind, timeout=timeout)
        methods = {"method": self.book, "row": self.read_row, "query": self.find}
        return await step("pay", methods[kind], kind, timeout=timeout)

    @workflow
    async def fail(self) -> None:
        await self.context.step("refuse", self.refuse)

    @workflow
    async def mail(self, *names: str) -> list[str]:
        return list(await asyncio.gather(*(self.context.step(name, send, name) for name in names)))


@actor("Balanced")
class Balanced:
    state: Balance


async def book_outside(clerk: Clerk, key: str) -> int:
    try:
        return await clerk.book(key)
    except OrbitError:
        raise RuntimeError("no clerk") from None


def node_with(state: str, **settings: object) -> OrbitNode:
    return OrbitNode(port=0, state=state, actors=[Till, Clerk, Sale, Balanced], **settings)


@pytest.mark.slow
@pytest.mark.parametrize("fault", [pytest.param("cut", marks=pytest.mark.crash), "stall"])
async def test_no_kind_of_step_fails_for_an_outage(link: Link, fault: str) -> None:
    kinds = ["outside", "transaction", "call", "method", "row", "query"]
    async with node_with(link.url) as node:
        await node.actor(Sale, "row").fill()
    async with node_with(link.url) as node:
        runs = [await node.launch(node.actor(Sale, kind).sell, kind, 3) for kind in kinds]
        await until(lambda: all(world.events[kind] for kind in kinds))
        getattr(link, fault)()
        world.may_go_on = True
        await asyncio.sleep(3.5)  # the limits of all steps and calls pass
        link.mend()
        assert [await run.result() for run in runs] == [5] * len(kinds)
        assert [await node.actor(Till, kind).add(0) for kind in kinds[:4]] == [5] * 4


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut", pytest.param("stall", marks=pytest.mark.crash)])
async def test_a_step_outlasts_the_outage_of_another_node(
    link: Link, database_url: str, tmp_path: Path, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    kinds = ["outside", "transaction", "call", "method"]
    placement = {"Sale": "a", "Clerk": "a", "Till": "b"}
    placement = {f"{name}:{kind}": home for name, home in placement.items() for kind in kinds}
    async with (
        node_with(database_url, node_id="a", data_dir=tmp_path / "a", placement=placement) as node,
        node_with(link.url, node_id="b", data_dir=tmp_path / "b", placement=placement, join=[node.url]) as other,
    ):
        await node.wait_for_members(2)
        await until(lambda: other.readiness().is_ready)
        for kind in kinds:
            await node.actor(Till, kind).add(1)
        assert other.actors.count("Till") == len(kinds)
        runs = [await node.launch(node.actor(Sale, kind).sell, kind) for kind in kinds]
        await until(lambda: all(world.events[kind] for kind in kinds))
        getattr(link, fault)()
        world.may_go_on = True
        await asyncio.sleep(3)  # the limit of the innermost call passes
        # A call that begins after the outage has no excuse, and a busy machine needs seconds to activate the till.
        monkeypatch.delitem(actor_type_of(Till).options, "invocation_timeout")
        link.mend()
        assert [await run.result() for run in runs] == [6] * len(kinds)


async def test_a_steps_own_failure_counts_also_after_an_outage(link: Link) -> None:
    async with node_with(link.url) as node:
        run = await node.launch(node.actor(Sale, "a").fail)
        await until(lambda: world.events["refuse"])
        link.cut()
        await until(lambda: not node.readiness().is_ready)
        link.mend()
        await until(lambda: node.readiness().is_ready)
        world.may_go_on = True
        with pytest.raises(InvocationFailed, match="ValueError"):
            await run.result()
        assert world.events["refuse"] == 1


@pytest.mark.slow
async def test_an_outage_uses_up_no_attempt_of_a_scheduled_call(link: Link, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.actors.store.journal._PATIENCE", 60)  # so that the end of the attempt is saved
    async with node_with(link.url) as node:
        await node.actor(Till, "later").add(1)
        await node.actor(Sale, "a").remind()
        await until(lambda: world.events["later"])
        link.stall()
        world.may_go_on = True
        await until(lambda: world.events["booked"])
        world.may_go_on = False
        link.mend()
        await until(lambda: world.events["later"] == 2)
        [recorded] = await node._wiring.records.recorded(AddressableReference.of("Sale", "a"))
        assert recorded.attempts == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ends", "settings"), [("in the outage", {}), ("after it", {"shards": 2, "shard_carrier": "thread"})]
)
async def test_outside_steps_outlive_the_activations_that_an_outage_ends(link: Link, settings: dict, ends: str) -> None:
    keys = list("abcd")
    async with node_with(link.url, **settings) as node:
        runs = [await node.launch(node.actor(Sale, key).mail, f"{key}1", f"{key}2") for key in keys]
        declined = await node.launch(node.actor(Sale, "e").mail, "declined")
        await until(lambda: world.events.total() == 9)
        link.cut()
        world.may_go_on = ends == "in the outage"
        refused = await asyncio.gather(
            *(node.actor(Sale, key, timeout=1).fill() for key in [*keys, "e"]), return_exceptions=True
        )
        assert all(isinstance(error, OrbitError) for error in refused)
        link.mend()
        await node.actor(Sale, "a").fill()
        world.may_go_on = True
        assert [await run.result() for run in runs] == [[f"{key}1", f"{key}2"] for key in keys]
        with pytest.raises(InvocationFailed, match="ValueError"):
            await declined.result()
        assert (world.events.pop("sent"), world.events["cancelled"]) == (9, 0)
        world.events.pop("deactivated", None)
        assert set(world.events.values()) == {1}


async def test_a_node_that_stops_in_an_outage_cancels_the_steps_that_it_has_kept(link: Link) -> None:
    async with node_with(link.url) as node:
        await node.launch(node.actor(Sale, "a").mail, "a")
        await until(lambda: world.events["a"])
        link.cut()
        with suppress(OrbitError):
            await node.actor(Sale, "a").fill()
        assert not world.events["cancelled"]
    await until(lambda: world.events["cancelled"])


async def test_outages_do_not_count_as_losses_of_a_run(link: Link, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.actors.workflows.execution.execution._MAX_LOSSES", 1)
    async with node_with(link.url) as node:
        run = await node.launch(node.actor(Sale, "a").sell, "row")
        await until(lambda: world.events["row"])
        link.cut()
        world.may_go_on = True
        await until(lambda: not node.actors.count("Sale"))
        link.mend()
        await until(lambda: world.events["row"] == 2)
        assert (await saved_run(node._wiring.records, run.actor, run.id)).losses == 0


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
async def test_a_restart_ends_only_the_steps_whose_rows_it_has_lost() -> None:
    with LocalPostgres(fsync="off") as server:
        async with node_with(server.url) as node:
            await node.actor(Sale, "lost").fill()
            await node.actor(Till, "idle").add(1)
            server.sql("CREATE TABLE records AS TABLE orbit_default.records")
            lost = await node.launch(node.actor(Sale, "lost").mail, "lost")
            kept = await node.launch(node.actor(Sale, "kept").mail, "kept")
            await until(lambda: world.events.total() == 2)

            await asyncio.to_thread(server.kill)
            await asyncio.to_thread(server.start)
            await until(lambda: not node.actors.count("Till"))
            assert [await run.status() for run in (lost, kept)] == ["running"] * 2
            assert world.events == {"lost": 1, "kept": 1}

            server.sql(
                "UPDATE orbit_default.records AS now SET version = earlier.version, spaces = earlier.spaces"
                " FROM records AS earlier WHERE now.id = earlier.id AND position('lost' IN now.name) > 0"
            )
            await asyncio.to_thread(server.kill)
            await asyncio.to_thread(server.start)
            await until(lambda: world.events["cancelled"])
            world.may_go_on = True
            assert await kept.result() == ["kept"]
            assert (world.events["cancelled"], world.events["sent"], world.events["kept"]) == (1, 1, 1)
