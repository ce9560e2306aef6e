"""Durable actors in transactions from outside the cluster: held from the vote to the outcome, whatever happens."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import DurableList, OrbitNode, Unique, UniqueViolation, read_only
from orbit_lite.actors import ActorAccess, actor
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.errors import InvocationFailed, TimeoutError
from orbit_lite.model import AddressableReference, Json, TransactionOperation
from orbit_lite.model.messages import PREPARE
from orbit_lite.transactions.holds import ActorResource, HoldingJournal
from tests.helpers.bank import Funds
from tests.helpers.systems import make_system

pytestmark = pytest.mark.pypy

ALICE = AddressableReference.of("Account", "alice")


@dataclass
class Balance:
    cents: int = 0
    text: str = ""


@actor("Account")
class Account(Funds):
    state: Balance
    notes: DurableList[str]

    async def credit(self, cents: int, bonus: int = 0) -> int:
        self.state.cents += cents + bonus
        return self.state.cents

    async def debit(self, cents: int) -> int:
        if cents > self.state.cents:
            raise InvocationFailed.because("insufficient funds")
        self.state.cents -= cents
        return self.state.cents

    async def remind(self) -> None:
        self.context.later("credit", 1, after=60.0)

    async def note(self, text: str, times: int = 1) -> None:
        self.notes.append(text * times)

    async def forget(self) -> None:
        self.notes.drop_oldest(1)

    async def all_notes(self) -> list[str]:
        return [note[:3] for note in await self.notes[:]]

    async def close(self) -> None:
        del self.state

    async def grow(self) -> None:
        self.state.text = "x" * 900_000

    async def pay(self) -> None:
        await self.context.transact(self.debit, 1)

    @read_only
    async def peek(self) -> None:
        self.notes.append("seen")


@dataclass
class Room:
    slug: Annotated[str | None, Unique] = None


@actor("Chat")
class Chat:
    state: Room

    async def open(self, slug: str) -> None:
        self.state.slug = slug


class Node(ActorAccess):
    """One node with durable actors. `restart` gives it new memory. in_doubt: transactions that are open in the log."""

    def __init__(self) -> None:
        self.machine = RecordsMachine()
        self.in_doubt = {"t1"}
        self.starts = self.now_ms = 0
        self.start()

    def start(self) -> None:
        self.starts += 1
        self.journal = HoldingJournal(
            LoneLog(self.machine),
            self.machine,
            name=str(self.starts),
            clock=lambda: self.now_ms,
            is_in_doubt=self.in_doubt.__contains__,
        )
        self.actors = make_system(Account, Chat, records=self.journal)
        self.resource = ActorResource(ALICE, self.actors, self.journal)

    def _way(self):
        return self.actors

    async def open_prepared(self, key, slug):
        resource = ActorResource(chat := AddressableReference.of("Chat", key), self.actors, self.journal)
        await resource.prepare("t1", [TransactionOperation("1", chat, "open", slug)])
        return resource

    async def call(self, method: str, *args: Json, timeout: float = 1.0) -> Json:
        return await self.actors.invoke(ALICE, method, args, timeout=timeout)

    async def prepare(self, *steps: tuple[str, Json], name: str = "t1") -> None:
        await self.resource.prepare(
            name, [TransactionOperation(str(number), ALICE, *step) for number, step in enumerate(steps)]
        )


@pytest.fixture
def node() -> Iterator[Node]:
    node = Node()
    yield node
    node.machine.close()


async def test_an_actor_runs_the_operations_and_shows_them_after_the_commit(node: Node) -> None:
    await node.call("credit", 100)
    await node.prepare(("credit", [5]), ("credit", {"cents": 3, "bonus": 1}), ("debit", 9), ("get", None))
    with pytest.raises(TimeoutError):
        await node.call("get")
    waiting = asyncio.create_task(node.call("get", timeout=60.0))
    await node.resource.commit("t1")
    await node.resource.commit("t1")
    assert await waiting == 100
    await node.prepare(("credit", [5]), name="t2")
    await node.resource.commit("t2")
    assert await node.call("get") == 105


async def test_a_cluster_releases_actors_however_old_it_is(node: Node) -> None:
    for _ in range(5):
        await node.call("credit", 20)
        node.now_ms += SPAN_MS
    await node.prepare(("credit", [5]))
    async with asyncio.timeout(1.0):
        await node.resource.commit("t1")
    assert await node.call("get") == 105


async def test_an_abort_leaves_the_actor_as_it_was(node: Node) -> None:
    await node.call("credit", 100)
    await node.prepare(("credit", [5]))
    await node.resource.abort("t1")
    await node.resource.abort("t1")
    assert await node.call("get") == 100


async def test_an_operation_that_fails_refuses_all_and_the_actor_is_free(node: Node) -> None:
    await node.call("credit", 100)
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await node.prepare(("credit", [5]), ("debit", [1000]))
    await node.resource.abort("t1")
    assert await node.call("debit", 1) == 99  # its life goes on


@pytest.mark.parametrize(
    ("operation", "problem"),
    [
        (("steal", [5]), "no such method"),
        (("$prepare", ["t2", []]), "no such method"),
        (("credit", {"dollars": 5}), r"takes \(cents, bonus=0\), got dollars"),
        (("credit", []), "takes 1 to 2 arguments"),
        (("close", None), "cannot delete the state"),
        (("pay", None), "in a transaction of its own"),
        (("peek", None), "read-only"),
        (("grow", None), "before and after"),
    ],
)
async def test_an_operation_that_cannot_be_prepared_is_refused_and_changes_nothing(
    node: Node, operation: tuple[str, Json], problem: str
) -> None:
    with pytest.raises(InvocationFailed, match=problem):
        await node.prepare(("credit", 5), ("note", "a"), operation)
    assert [await node.call("get"), await node.call("all_notes")] == [0, []]


@pytest.mark.parametrize(("is_commit", "cents"), [(True, 105), (False, 100)])
async def test_an_actor_stays_held_when_its_node_starts_again(node: Node, is_commit: bool, cents: int) -> None:
    await node.call("credit", 100)
    await node.prepare(("credit", [5]))
    await node.actors.close()
    node.start()
    with pytest.raises(TimeoutError):
        await node.call("get")
    await (node.resource.commit if is_commit else node.resource.abort)("t1")
    assert await node.call("get") == cents


async def test_an_actor_that_is_held_after_its_transaction_has_ended_becomes_free_by_itself(node: Node) -> None:
    """The call that holds it may be late: its coordinator has given up, and nobody will release the actor."""
    await node.call("credit", 100)
    node.in_doubt.remove("t1")
    node.in_doubt.add("t2")  # it waits for the actor
    await node.prepare(("credit", [5]))
    assert await node.call("get") == 100


@pytest.mark.parametrize("old", ["old", None])
async def test_a_query_frees_an_actor_that_is_held_after_its_transaction_has_ended(tmp_path, old):
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Chat]) as node:
        if old:
            await node.actor(Chat, "a").open(old)
        chat = AddressableReference.of("Chat", "a")
        await node.actors.invoke(chat, PREPARE, ["ended", [["open", "new"]]])
        found = await asyncio.gather(*(asyncio.ensure_future(node.find(Chat)) for _ in range(3)))
        assert [[room.slug for _, room in rooms] for rooms in found] == [[old] if old else []] * 3
        await node.actor(Chat, "b").open("new")


async def test_a_query_ends_neither_a_wait_for_an_open_transaction_nor_a_later_activation(node):
    def epoch():
        return node.machine.ask(lambda state: state.record("Account:s:alice"))[0]

    await node.prepare(("credit", 5))
    before = epoch()
    await node.journal._free_if_stale(ALICE, "t1")
    assert epoch() == before

    await node.resource.commit("t1")
    node.in_doubt.remove("t1")
    assert await node.call("credit", 1) == 6
    before = epoch()
    await node.journal._free_if_stale(ALICE, "t1")
    assert epoch() == before


async def test_a_query_frees_no_actor_whose_record_is_outside_the_log_of_transactions(node):
    """A node that shares only a database has its own log, which knows no transaction of the other node."""
    await node.prepare(("credit", 5))
    stranger = HoldingJournal(
        LoneLog(node.machine),
        node.machine,
        name="stranger",
        clock=lambda: 0,
        is_in_doubt=lambda _: False,
        catch_up=lambda: asyncio.sleep(0),
    )
    await stranger._free_if_stale(ALICE, "t1")
    await node.resource.commit("t1")
    assert await node.call("get") == 5


async def test_other_transactions_do_not_release_an_actor(node: Node) -> None:
    await node.prepare(("credit", [5]))
    await node.resource.commit("t2")
    with pytest.raises(TimeoutError):
        await node.call("get")


@pytest.mark.parametrize("outcome", ["commit", "abort", "forgotten"])
async def test_rows_and_scheduled_calls_wait_for_the_outcome_through_a_restart(node, outcome):
    await node.call("note", "old")
    await node.prepare(("forget", None), *[("note", [letter, 700_000]) for letter in "abcd"], ("remind", None))
    assert not await node.journal.recorded(ALICE)
    await node.actors.close()
    node.start()
    if outcome == "forgotten":
        node.in_doubt.clear()
    else:
        await getattr(node.resource, outcome)("t1")
    assert await node.call("all_notes") == (["aaa", "bbb", "ccc", "ddd"] if outcome == "commit" else ["old"])
    assert len(await node.journal.recorded(ALICE)) == (outcome == "commit")
    assert list((await node.journal.claim(ALICE)).spaces) == ["notes"]


async def test_without_rows_and_indexes_the_record_is_that_of_every_release(node):
    await node.prepare(("credit", 5))
    _, _, record = node.machine.ask(lambda state: state.record("Account:s:alice"))
    assert record == b'\0["t1", "eyJjZW50cyI6MCwidGV4dCI6IiJ9", "eyJjZW50cyI6NSwidGV4dCI6IiJ9"]'


@pytest.mark.parametrize("outcome", ["commit", "abort"])
@pytest.mark.parametrize("old", ["old", None])
async def test_a_prepared_actor_has_both_its_unique_values_until_the_outcome(node, outcome, old):
    if old:
        await node.actor(Chat, "a").open(old)
    resource = await node.open_prepared("a", "new")
    for slug in filter(None, (old, "new")):
        with pytest.raises(UniqueViolation):
            await node.actor(Chat, "b").open(slug)
        with pytest.raises(UniqueViolation):
            await node.open_prepared("c", slug)
    await getattr(resource, outcome)("t1")
    kept, free = ("new", "old") if outcome == "commit" else (old, "new")
    assert [room.slug for _, room in await node.find(Chat)] == ([kept] if kept else [])
    assert len((await node.journal.claim(AddressableReference.of("Chat", "a"))).index_keys) == bool(kept)
    await node.actor(Chat, "b").open(free)
    assert [key for key, _ in await node.find(Chat, slug=kept)] == (["a"] if kept else [])
