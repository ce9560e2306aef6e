"""Whole nodes whose `state` is a real PostgreSQL."""

from __future__ import annotations

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest

from orbit_lite import DurableList, OrbitClient, OrbitNode, TransactionAborted, Unique, actor
from orbit_lite.actors import ActorAccess
from orbit_lite.errors import ConfigurationError, NetworkError, OrbitError
from orbit_lite.model import AddressableReference, TransactionOperation
from orbit_lite.node.admin.status.administration import Administration
from orbit_lite.node.services.transactions.participation import TransactionPeers
from orbit_lite.testing.postgres import LocalPostgres
from tests.helpers.bank import Funds

pytestmark = pytest.mark.repeated(by="interop")

ALICE = AddressableReference.of("Purse", "alice")
BOB = AddressableReference.of("Purse", "bob")


@actor("Purse")
class Purse(Funds):
    async def promise(self, cents: int) -> None:
        self.context.later("credit", cents, after=86_400, name="gift")

    async def promised(self) -> int:
        return len(await self.context.recorded())


def node_with(state: str | None, **settings: Any) -> OrbitNode:
    return OrbitNode(port=0, state=state, actors=[Purse], **settings)


async def transfer(way: ActorAccess, cents: int) -> int:
    await way.actor(Purse, "alice").credit(-cents)
    return await way.actor(Purse, "bob").credit(cents)


async def test_a_url_alone_makes_state_and_outcomes_survive(database_url: str) -> None:
    for expected in (95, 195):
        async with node_with(database_url) as node, OrbitClient(node.url) as client:
            assert node.readiness().is_ready
            assert await client.transact(transfer, client, 5, id="once") == 5
            assert await node.actor(Purse, "alice").credit(100) == expected


async def test_actors_of_other_nodes_learn_of_a_commit_even_if_the_message_is_lost(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose(*_: object) -> None:
        raise NetworkError("lost")

    placement = {"Purse:alice": "b", "Purse:bob": "a"}
    async with (
        node_with(database_url, node_id="a", data_dir=tmp_path / "a", placement=placement) as one,
        node_with(database_url, node_id="b", data_dir=tmp_path / "b", placement=placement, join=[one.url]) as other,
    ):
        await one.wait_for_members(2)
        with monkeypatch.context() as patch:
            patch.setattr("orbit_lite.actors.transactions.locks._SHORT", 3600)  # only the message ends the lock
            await one.transact(transfer, one, 5)
            assert await other.actor(Purse, "alice").credit(0) == -5
        monkeypatch.setattr(TransactionPeers, "finish", lose)
        await one.transact(transfer, one, 5)
        assert await other.actor(Purse, "alice").credit(0) == -10


async def test_shards_reach_the_database_through_their_node(database_url: str) -> None:
    async with node_with(database_url, shards=2, shard_carrier="thread") as node:

        async def pay_all() -> list[int]:
            return [await node.actor(Purse, str(key)).credit(1) for key in range(8)]

        assert [await node.transact(pay_all, id=id) for id in "aab"] == [[1] * 8, [1] * 8, [2] * 8]


async def test_two_phase_commit_holds_and_releases_actors(database_url: str, tmp_path: Path) -> None:
    async with node_with(database_url, data_dir=tmp_path) as node:
        await node.actor(Purse, "alice").credit(1)
        await node.two_phase.commit([TransactionOperation(str(one), one, "credit", [5]) for one in (ALICE, BOB)])
        assert [await node.actor(Purse, key).credit(0) for key in ("alice", "bob")] == [6, 5]


@dataclass
class Room:
    slug: Annotated[str | None, Unique] = None


@actor("Chat")
class Chat:
    state: Room
    slugs: DurableList[str]

    async def open(self, slug: str) -> None:
        self.state.slug = slug
        self.slugs.append(slug)

    async def history(self) -> list[str]:
        return await self.slugs[:]


async def test_two_phase_commit_includes_rows_and_unique_values(database_url, tmp_path):
    def commit(**slugs):
        steps = [TransactionOperation(key, AddressableReference.of("Chat", key), "open", slugs[key]) for key in slugs]
        return node.two_phase.commit(steps)

    async with OrbitNode(port=0, state=database_url, data_dir=tmp_path, actors=[Chat]) as node:
        await commit(a="one", b="two")
        with pytest.raises(TransactionAborted, match="same slug"):
            await commit(a="lost", c="two")
        await commit(b="three")
        assert [await node.actor(Chat, key).history() for key in "abc"] == [["one"], ["two", "three"], []]
        assert [(key, room.slug) async for key, room in node.find(Chat)] == [("a", "one"), ("b", "three")]


async def test_an_operator_frees_the_actors_of_a_transaction_that_hangs(
    database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.actors.store.postgres.upkeep._PROBE", 0.02)
    async with node_with(database_url) as node:
        is_holding = asyncio.Event()

        async def hang() -> None:
            await transfer(node, 5)
            is_holding.set()
            await asyncio.Event().wait()

        hanging = asyncio.create_task(node.transact(hang, id="stuck", timeout=300))
        await is_holding.wait()
        await Administration(node, node._wiring.kept).resolve("stuck", is_commit=False, operator="me", reason="hangs")
        assert await node.actor(Purse, "alice").credit(0) == 0
        hanging.cancel()
        await asyncio.wait([hanging])
    async with node_with(database_url) as node:
        operator = Administration(node, node._wiring.kept)
        [view] = (await operator.transactions("", None, in_doubt=False, resolved=True, here=False)).transactions
        assert view.resolution is not None
        assert (view.id, view.resolution.operator, view.resolution.reason) == ("stuck", "me", "hangs")


async def test_an_actor_that_has_missed_a_commit_until_it_was_forgotten_reads_its_record_again(
    database_url: str, postgres: LocalPostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forget(*_: object) -> None:
        postgres.sql(f"DELETE FROM {database_url.rpartition('=')[2]}.transactions")

    monkeypatch.setattr("orbit_lite.actors.transactions.locks._REMEMBERED", 0)
    async with node_with(database_url) as node:
        monkeypatch.setattr(node.actors.transactions, "finish", forget)
        await node.transact(transfer, node, 5)
        assert await node.actor(Purse, "alice").credit(0) == -5


async def test_the_records_of_a_log_move_to_the_database_for_good(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.actors.scheduled.deliveries._TURN", 0.02)
    async with node_with(None, data_dir=tmp_path) as node:
        await node.transact(transfer, node, 5, id="once")
        await node.actor(Purse, "alice").promise(100)
    async with node_with(database_url, data_dir=tmp_path) as node:
        alice = node.actor(Purse, "alice")
        assert await node.transact(transfer, node, 5, id="once") == 5
        await Administration(node, node._wiring.kept).change_call(ALICE, "gift", cancel=False)
        while await alice.promised():
            pass
        assert await alice.credit(0) == 95
    async with node_with(None, data_dir=tmp_path) as node:
        assert "has moved its records" in node.readiness().problems[-1]
    with pytest.raises(ConfigurationError, match="does not hold this cluster's records"):
        await node_with(f"{database_url}_other", data_dir=tmp_path).start()


async def test_records_do_not_move_into_a_database_that_is_in_use(database_url: str, tmp_path: Path) -> None:
    async with node_with(database_url), node_with(None, data_dir=tmp_path) as node:
        await node.actor(Purse, "alice").credit(1)
    with pytest.raises(ConfigurationError, match="nothing was moved"):
        await node_with(database_url, data_dir=tmp_path).serve_forever()
    async with node_with(None, data_dir=tmp_path) as node:
        assert await node.actor(Purse, "alice").credit(1) == 2


async def test_a_node_waits_for_a_database_that_is_down_but_not_for_a_wrong_one(postgres: LocalPostgres) -> None:
    async with node_with("postgresql://127.0.0.1:1/shop") as node:
        assert node.readiness().is_live
        assert "the database at 127.0.0.1:1/shop" in node.readiness().problems[0]
    with pytest.raises(ConfigurationError, match="does not exist"):
        await node_with(f"{postgres.url}_misspelt").start()


@pytest.mark.slow
async def test_nodes_that_only_announce_themselves_refuse_durable_actors(database_url: str) -> None:
    async with node_with(database_url) as one, node_with(database_url, seed_nodes={one.node_id: one.url}) as other:
        await asyncio.gather(one.wait_for_members(2), other.wait_for_members(2))
        with pytest.raises(OrbitError, match="must agree on where"):
            await other.actor(Purse, "alice").credit(1)


async def reads(way: ActorAccess, **expected: int) -> None:
    """Wait until the purses read so. No read changes anything, so none is refused."""
    for _ in range(300):
        if (found := {key: await way.actor(Purse, key).get() for key in expected}) == expected:
            break
        await asyncio.sleep(0.1)
    assert found == expected


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
async def test_after_a_failover_to_a_standby_that_lagged_actors_forget_what_is_lost() -> None:
    with LocalPostgres(fsync="off") as primary, LocalPostgres(fsync="off") as standby:
        standby.kill()
        shutil.rmtree(data := standby.folder / "data")
        url = f"postgresql://postgres@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres"
        async with node_with(url, shards=2, shard_carrier="thread") as node:
            await node.transact(transfer, node, 5)
            source = f"--dbname={primary.url}"
            await asyncio.to_thread(
                primary._run, "pg_basebackup", source, "--checkpoint=fast", "--no-sync", f"--pgdata={data}"
            )
            (data / "standby.signal").touch()  # without the primary's address, it gets nothing more
            await asyncio.to_thread(standby.start)
            await node.transact(transfer, node, 100)
            keys = [f"new{number}" for number in range(6)]
            for key in keys:
                await node.actor(Purse, key).credit(1)
            primary.kill()
            await asyncio.to_thread(standby.sql, "SELECT pg_promote()")
            await reads(node, alice=-5, bob=5, **dict.fromkeys(keys, 0))
            assert await node.transact(transfer, node, 1) == 6


@pytest.mark.slow
@pytest.mark.parametrize("is_retried", [True, False])
async def test_a_version_that_a_transaction_is_refused_ends_the_activation_on_any_node(
    database_url: str, postgres: LocalPostgres, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_retried: bool
) -> None:
    async def once() -> int:
        runs.append(None)
        return await transfer(one, 1) if is_retried or len(runs) == 1 else 0

    monkeypatch.setattr("orbit_lite.actors.store.postgres.upkeep._PROBE", 0.02)
    placement, records, runs = {"Purse:alice": "b", "Purse:bob": "a"}, f"{database_url.rpartition('=')[2]}.records", []
    async with (
        node_with(database_url, node_id="a", data_dir=tmp_path / "a", placement=placement) as one,
        node_with(database_url, node_id="b", data_dir=tmp_path / "b", placement=placement, join=[one.url]),
    ):
        await one.wait_for_members(2)
        await one.transact(transfer, one, 5)
        postgres.sql(f"CREATE TABLE {records}_dump AS TABLE {records}")
        await one.transact(transfer, one, 100)
        postgres.sql(f"DELETE FROM {records}; INSERT INTO {records} TABLE {records}_dump")
        await one.transact(once, timeout=30)
        await reads(one, alice=-5 - is_retried, bob=5 + is_retried)
