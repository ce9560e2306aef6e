"""Nodes of two clusters, and a database, commit together."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import AddressableReference, InvocationFailed, NodeId, OrbitNode, actor
from orbit_lite.cli.demo.bank import Account
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError, TimeoutError, TransactionAborted
from orbit_lite.model import Prepare, TransactionId, TransactionOperation
from orbit_lite.rpc import Channel, Deadline, deadline_scope
from orbit_lite.services import AdminClient, GrpcTransactionMessageSender
from tests.helpers.counter import Count
from tests.helpers.waiting import until

pytestmark = pytest.mark.repeated(by="variants")


@actor("Stock")
class Stock:
    state: Count

    async def add(self, items: int) -> int:
        self.state.value += items
        return self.state.value


class Journal:
    """A database of a user's own, with one table."""

    def __init__(self) -> None:
        self.prepared: dict[str, list[Any]] = {}
        self.rows: list[Any] = []
        self.is_open = asyncio.Event()
        self.is_open.set()

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> None:
        await self.is_open.wait()
        self.prepared[transaction] = [operation.operation_data for operation in operations]

    async def commit(self, transaction: str) -> None:
        self.rows += self.prepared.pop(transaction, [])

    async def abort(self, transaction: str) -> None:
        self.prepared.pop(transaction, None)


def order(cents: int) -> list[TransactionOperation]:
    return [
        TransactionOperation("1", AddressableReference.of("Account", "alice"), "debit", [cents]),
        TransactionOperation("2", AddressableReference.of("Stock", "tea"), "add", {"items": -1}),
        TransactionOperation("3", AddressableReference.of("journal"), "insert", f"alice bought tea for {cents}"),
    ]


@dataclass
class Shop:
    """A node with accounts, a database, and a node of another cluster with the stock."""

    folder: Path
    ports: tuple[int, int]
    journal: Journal

    async def start(self) -> None:
        self.node = self.make("shop", 0, partners={NodeId("warehouse"): self.url(1)}, actors=[Account])
        self.node.two_phase.add("journal", self.journal)
        await self.node.start()
        await self.start_warehouse()

    async def start_warehouse(self) -> None:
        self.warehouse = self.make("warehouse", 1, partners={NodeId("shop"): self.url(0)}, actors=[Stock])
        await self.warehouse.start()

    def make(self, name: str, index: int, **options: Any) -> OrbitNode:
        return OrbitNode(
            bind="127.0.0.1",
            port=self.ports[index],
            node_id=NodeId(name),
            cluster_id=name,
            data_dir=self.folder / name,
            placement={"Stock": NodeId("warehouse")},
            **options,
        )

    def url(self, index: int) -> str:
        return f"http://127.0.0.1:{self.ports[index]}"


@pytest.fixture
async def shop(tmp_path: Path, reserve_port: Callable[[], int]) -> AsyncIterator[Shop]:
    shop = Shop(tmp_path, (reserve_port(), reserve_port()), Journal())
    await shop.start()
    await shop.node.actor("Account", "alice").invoke("credit", 100)
    await shop.warehouse.actor("Stock", "tea").invoke("add", 10)
    yield shop
    await shop.node.stop()
    await shop.warehouse.stop()


async def test_an_actor_here_one_of_another_cluster_and_a_database_commit_together(shop: Shop) -> None:
    await shop.node.two_phase.commit(order(5))
    assert await shop.node.actor("Account", "alice").invoke("credit", 0) == 95
    assert await shop.warehouse.actor("Stock", "tea").invoke("add", 0) == 9
    await until(lambda: not shop.node.two_phase.machine.begun)  # the participants finish in the background
    assert shop.journal.rows == ["alice bought tea for 5"]


async def test_a_commit_reaches_its_participants_after_the_deadline_of_the_call_that_began_it(shop, caplog):
    shop.journal.is_open.clear()
    with deadline_scope(Deadline.after(0.3)):
        commit = asyncio.ensure_future(shop.node.two_phase.commit(order(5)))
    await asyncio.sleep(0.35)
    shop.journal.is_open.set()
    await commit
    await until(lambda: not shop.node.two_phase.machine.begun)  # the participants finish in the background
    assert "did not take COMMITTING" not in caplog.text
    assert await shop.warehouse.actor("Stock", "tea").invoke("add", 0) == 9


async def test_nothing_changes_when_one_of_them_refuses(shop: Shop) -> None:
    with pytest.raises(TransactionAborted, match="insufficient funds"):
        await shop.node.two_phase.commit(order(500))
    assert await shop.node.actor("Account", "alice").invoke("credit", 0) == 100
    assert await shop.warehouse.actor("Stock", "tea").invoke("add", 0) == 10
    assert shop.journal.rows == []


def buy(shop: Shop) -> Callable[[int], Awaitable[None]]:
    """Return the function of a transaction that changes an actor here, and includes others."""

    async def buy_tea(cents: int) -> None:
        shop.node.enlist(AddressableReference.of("Stock", "tea"), "add", -1)
        shop.node.enlist(AddressableReference.of("journal"), "insert", cents)
        await shop.node.actor("Account", "alice").invoke("debit", cents)

    return buy_tea


async def test_a_transaction_of_actors_includes_others(shop: Shop) -> None:
    await shop.node.transact(buy(shop), 5)
    assert await shop.node.actor("Account", "alice").invoke("credit", 0) == 95
    assert await shop.warehouse.actor("Stock", "tea").invoke("add", 0) == 9
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await shop.node.transact(buy(shop), 500)
    await until(lambda: not shop.node.two_phase.machine.begun)  # the participants finish in the background
    assert shop.journal.rows == [5]


async def test_an_actor_keeps_its_state_when_somebody_outside_refuses(shop: Shop) -> None:
    async def take_all() -> None:
        shop.node.enlist(AddressableReference.of("Stock", "tea"), "steal", 100)
        await shop.node.actor("Account", "alice").invoke("debit", 5)

    with pytest.raises(TransactionAborted, match="no such method"):
        await shop.node.transact(take_all)
    assert await shop.node.actor("Account", "alice").invoke("credit", 0) == 100


async def test_an_actor_that_has_voted_waits_while_its_node_starts_again(shop: Shop) -> None:
    shop.journal.is_open.clear()
    committing = asyncio.create_task(shop.node.two_phase.commit(order(5)))
    runs = shop.node.two_phase._conductor._runs
    await until(lambda: any(len(run.core.unanswered) == 1 for run in runs.values()))  # the database is left
    await shop.warehouse.stop()
    await shop.start_warehouse()
    tea = shop.warehouse.actor("Stock", "tea")
    with pytest.raises(TimeoutError):
        await tea.invoke("add", 0, timeout=0.3)
    shop.journal.is_open.set()
    await committing
    assert await tea.invoke("add", 0) == 9


async def test_an_operator_decides_when_the_other_cluster_is_lost(shop: Shop) -> None:
    shop.journal.is_open.clear()
    committing = asyncio.create_task(shop.node.two_phase.commit(order(5)))
    await until(lambda: shop.warehouse.two_phase.machine.held)  # it takes part
    await shop.node.stop()
    await asyncio.gather(committing, return_exceptions=True)
    tea = AddressableReference.of("Stock", "tea")
    async with Channel.from_url(shop.url(1)) as channel:
        operator = AdminClient(channel)
        (waiting,) = (await operator.transactions(in_doubt=True)).transactions
        assert (waiting.actors, waiting.coordinator) == ((tea,), "(default:shop)")
        assert (await operator.actor(tea)).in_doubt == waiting.id
        with pytest.raises(ClusterError, match="nothing is known of a transaction 't1'"):
            await operator.resolve("t1", is_commit=False, operator="ann", reason="typed wrongly")
        ended = await operator.resolve(waiting.id, is_commit=False, operator="ann", reason="the shop burnt down")
        assert ended.state == "aborted"
        assert await shop.warehouse.actor("Stock", "tea").invoke("add", 0) == 10
        with pytest.raises(ClusterError, match=r"nobody has to decide: transaction .* is aborted"):
            await operator.resolve(waiting.id, is_commit=True, operator="bob", reason="too late")
        (kept,) = (await operator.transactions(resolved=True)).transactions
        assert kept.resolution is not None
        assert (kept.id, kept.resolution.operator, kept.resolution.reason) == (waiting.id, "ann", "the shop burnt down")


async def test_only_a_transactions_function_can_enlist_and_only_outsiders(shop: Shop) -> None:
    alice = AddressableReference.of("Account", "alice")
    with pytest.raises(ConfigurationError, match="transact"):
        shop.node.enlist(alice, "debit", 5)

    async def enlist() -> None:
        shop.node.enlist(alice, "debit", 5)

    with pytest.raises(ConfigurationError, match="call it instead"):
        await shop.node.transact(enlist)


async def test_a_node_without_a_log_cannot_commit_with_others() -> None:
    with pytest.raises(ConfigurationError, match="data_dir"):
        OrbitNode().two_phase  # noqa: B018


@pytest.mark.parametrize("coordinator", ["stranger", "shop"])
async def test_nobody_can_hold_an_actor_in_the_name_of_a_coordinator_that_knows_nothing(
    shop: Shop, coordinator: str
) -> None:
    transaction = TransactionId.new(NodeId(coordinator), id="t-1", created_at=datetime.now(UTC))
    alice = AddressableReference.of("Account", "alice")
    homes = Homes({NodeId("shop"): shop.url(0)})
    async with GrpcTransactionMessageSender(NodeId(coordinator), homes) as sender:
        with pytest.raises(OrbitError, match=coordinator):
            await sender.send_message(alice, Prepare(transaction, tuple(order(5)[:1]), 5.0), node=NodeId("shop"))
    assert not shop.node.two_phase.machine.held


class Homes:
    """Knows the addresses of nodes."""

    def __init__(self, urls: dict[NodeId, str]) -> None:
        self._urls = urls

    async def resolve_node(self, node_id: NodeId) -> str:
        return self._urls[node_id]

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        raise NotImplementedError
