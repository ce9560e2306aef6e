"""Failed and paused runs are listed by their failure flags, with the same answer as a walk over all runs."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from orbit_lite import ActorContext, OrbitNode, actor, workflow
from orbit_lite.actors.runs import failure_flags, listing
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.workflows.activation import halting
from orbit_lite.model import AddressableReference
from orbit_lite.model.rows import ActorPage
from orbit_lite.node.admin.page.runs import RunPages
from tests.cli.data.asking import asker
from tests.helpers.nodes import store_settings
from tests.helpers.waiting import until, until_status

RUNS_PER_CHECK = 5
ON_BOTH_STORES = pytest.mark.parametrize(
    "shop", ["raft", pytest.param("postgres", marks=pytest.mark.slow)], indirect=True
)
#: Stands for a deploy.
STEP_NAME = ["pack"]


async def pack() -> None:
    pass


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def fulfil(self, outcome: str) -> None:
        if outcome == "failed":
            raise ValueError("out of stock")
        if outcome == "paused":
            await self.context.step(STEP_NAME[0], pack)
            await self.context.wait("paid")

    async def count_failed(self) -> int:
        return len([run async for run in self.context.runs(Order.fulfil, status="failed")])

    async def pay(self) -> None:
        self.context.signal("paid")


@actor("Order2")
class Refund(Order):
    pass


class Shop:
    """A node, and what an operator asks of it."""

    def __init__(self, node: OrbitNode) -> None:
        self.node = node
        self.service = node._visibility._runs
        self.records = node._wiring.records
        self.completed = 0

    async def add(self, status: str, key: str, run_id: str = "r", cls: type[Order] = Order) -> None:
        order = self.node.actor(cls, key)
        STEP_NAME[0] = "pack"
        run = await self.node.launch(order.fulfil, status, id=run_id)
        if status == "paused":
            await until_status(run, "waiting")
            STEP_NAME[0] = "wrap"
            await order.pay()
        await until_status(run, status)

    async def complete(self, count: int, actors: int) -> None:
        numbers = range(self.completed, self.completed + count)
        self.completed += count
        await asyncio.gather(*(self.node.actor(Order, f"c{number % actors}").fulfil("completed") for number in numbers))

    async def has_all_flags(self) -> bool:
        return (await failure_flags.saved_verdict(self.records)).state == failure_flags.COMPLETE

    async def until_flagged(self) -> None:
        await until(self.has_all_flags)

    async def listed(self, *statuses: str, actor_type: str = "", only: Any = None, run_id: str = "") -> list[str]:
        """Return the runs of all pages of two."""
        runs, cursor = [], ""
        while True:
            page = await self.service.list(actor_type, only, statuses, 2, cursor, run_id=run_id)
            runs += [f"{run.actor.addressable_type} {run.actor.key.string_key} {run.id}" for run in page.runs]
            cursor = page.cursor
            if not cursor:
                return runs


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "_RUNS_PER_CHECK", RUNS_PER_CHECK)


@pytest.fixture
async def shop(request: pytest.FixtureRequest) -> Any:
    settings = store_settings(request, getattr(request, "param", "raft"))
    async with OrbitNode(port=0, actors=[Order, Refund], **settings) as node:
        yield Shop(node)


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Gets the number of rows, actors or calls in each answer that the store gives to a listing."""
    sizes: list[int] = []
    find = listing.RunLister.find

    class Counting:
        def __init__(self, journal: Journal) -> None:
            self._journal = journal
            self.types_after = journal.types_after

        async def read(self, questions: Any) -> Any:
            pages = await self._journal.read(questions)
            sizes.extend(len(page.actors if isinstance(page, ActorPage) else page.rows) for page in pages)
            return pages

        async def calls_at(self, at: int, limit: int) -> Any:
            calls = await self._journal.calls_at(at, limit)
            sizes.append(len(calls or ()))
            return calls

    monkeypatch.setattr(listing.RunLister, "find", lambda self, records, asked: find(self, Counting(records), asked))
    return sizes


@ON_BOTH_STORES
@pytest.mark.parametrize("actors", [1, 1_000])
async def test_completed_runs_add_no_read_to_a_listing_of_failed_and_paused_ones(shop, reads, orbit, actors):
    await shop.add("failed", "c0", "f")
    await shop.add("paused", "c0", "p")
    costs = []
    for count in (RUNS_PER_CHECK, 40):
        await shop.complete(count, actors)
        await shop.until_flagged()
        reads.clear()
        assert await shop.listed("failed", "paused") == ["Order c0 f", "Order c0 p"]
        assert [run.id async for run in shop.node.runs(Order.fulfil, status="failed")] == ["f"]
        answer = await asker(orbit, shop.node)("workflows", "list", "--status", "paused", "--json")
        assert [run["id"] for run in answer.document["runs"]] == ["p"]
        page = await RunPages(shop.service, shop.records).show({"status": "failed"}, is_operator=False)
        assert [run["id"] for run in page["runs"]] == ["f"]
        costs.append((len(reads), sum(reads)))
    assert costs[0] == costs[1]


@ON_BOTH_STORES
async def test_flags_and_walks_give_the_same_runs_in_the_same_order(shop, monkeypatch):
    monkeypatch.setattr(listing, "_READS", 2)
    for key in ("b", "a", "é", "x" * 900 + "1", "x" * 900 + "2"):
        await shop.add("failed", key, "2")
    for run_id in "3145":
        await shop.add("paused" if run_id == "4" else "failed", "b", run_id)
    await shop.add("failed", "a", cls=Refund)
    await shop.add("completed", "a", "1")
    await shop.node.get_run(shop.node.actor(Order, "b").fulfil, "3").terminate()
    await shop.until_flagged()

    async def all_listings() -> list[list[str]]:
        return [
            await shop.listed("failed", "paused"),
            await shop.listed("paused"),
            await shop.listed("failed", actor_type="Order2"),
            await shop.listed("failed", only=AddressableReference.of("Order", "b")),
            await shop.listed("failed", run_id="1"),
        ]

    flagged = await all_listings()
    assert [len(runs) for runs in flagged] == [9, 1, 1, 3, 1]
    monkeypatch.setattr(listing, "_MAX_FLAGS", 1)
    assert await all_listings() == flagged


async def test_a_run_is_found_by_its_id_without_reading_other_runs(shop, reads, orbit):
    await shop.complete(30, 2)
    await shop.add("completed", "c1", "order 7")
    await shop.add("paused", "z", "order 7", Refund)
    await shop.add("completed", "c1", "order 77")
    assert await shop.listed(run_id="order 7") == ["Order2 z order 7", "Order c1 order 7"]
    assert sum(reads) < 30
    assert await shop.listed("paused", "waiting", run_id="order 7") == ["Order2 z order 7"]
    answer = await asker(orbit, shop.node)("workflows", "list", "--id", "order 77", "--json")
    assert [run["key"] for run in answer.document["runs"]] == ["c1"]


@pytest.mark.slow
@pytest.mark.parametrize("shop", ["shards"], indirect=True)
async def test_every_shard_lists_by_flags(shop):
    await shop.add("failed", "a")
    await shop.complete(2 * RUNS_PER_CHECK, 10)
    await shop.until_flagged()
    for number in range(6):
        assert await shop.node.actor(Order, f"c{number}").count_failed() == 1


async def add_unflagged(shop: Shop, key: str) -> None:
    """Save a failed run as release 0.2.0 does."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(halting, "FLAG_TIMES", {})
        await shop.add("failed", key)


@ON_BOTH_STORES
async def test_a_run_without_a_flag_is_listed_and_then_gets_its_flag(shop):
    await add_unflagged(shop, "old")
    assert await shop.listed("failed") == ["Order old r"]
    await shop.complete(RUNS_PER_CHECK, 1)
    await shop.until_flagged()
    assert await shop.listed("failed") == ["Order old r"]
    await shop.node.get_run(shop.node.actor(Order, "old").fulfil, "r").terminate()
    assert await shop.listed("failed") == []


async def test_a_run_stays_listed_whatever_an_operator_does_to_its_flag(shop, monkeypatch):
    monkeypatch.setattr(listing, "_LONG_WALK", 1)
    await shop.add("failed", "a")
    await shop.add("paused", "b")
    await shop.listed("failed")
    await shop.until_flagged()
    operator = shop.node._wiring.kept
    await operator.retry(AddressableReference.of("Order", "a"), "failed run r")
    assert await shop.listed("failed") == ["Order a r"]
    for key, name in (("a", "failed run r"), ("b", "workflow r")):
        await operator.cancel(AddressableReference.of("Order", key), name)
        assert await shop.listed("failed", "paused") == ["Order a r", "Order b r"]
        await shop.until_flagged()
        assert await shop.listed("failed", "paused") == ["Order a r", "Order b r"]


async def test_a_run_stays_listed_when_it_is_imported_without_a_flag_or_renamed(orbit, tmp_path, monkeypatch):
    monkeypatch.setattr(listing, "_LONG_WALK", 1)
    async with OrbitNode(port=0, actors=[Order]) as old, OrbitNode(port=0, actors=[Refund]) as new:
        await add_unflagged(Shop(old), "old")
        verdict = '{"type":"$runs","key":"marks","version":2,"state":{"is_complete":true}}\n'  # as 0.3.0 exports it
        (tmp_path / "export").write_text((await asker(orbit, old)("actors", "export")).out + verdict)
        shop = Shop(new)
        ask = asker(orbit, new)
        for number in range(RUNS_PER_CHECK):
            await shop.add("completed", "a", str(number), Refund)
        await shop.until_flagged()
        assert "$runs" not in (await ask("actors", "export")).out
        assert (await ask("actors", "import", tmp_path / "export", "--force")).status == 0
        assert await shop.listed("failed") == ["Order old r"]
        await shop.until_flagged()
        assert (await ask("actors", "rename", "Order", "Order2", "--yes")).status == 0
        assert await shop.listed("failed") == ["Order2 old r"]


@pytest.mark.slow
async def test_flags_are_trusted_after_a_restart(tmp_path):
    settings = {"port": 0, "node_id": "one", "data_dir": tmp_path, "actors": [Order]}
    async with OrbitNode(**settings) as node:
        await Shop(node).complete(RUNS_PER_CHECK, 1)
        await Shop(node).until_flagged()
    async with OrbitNode(**settings) as node:
        assert await Shop(node).has_all_flags()
