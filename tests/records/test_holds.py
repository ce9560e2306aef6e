"""Durable actors in transactions from outside the cluster: held from the vote to the outcome, whatever happens."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from orbit_lite.actors import ActorContext, ActorRegistry, ActorSystem, actor
from orbit_lite.durable._rules import SPAN_MS
from orbit_lite.errors import InvocationFailed, TimeoutError
from orbit_lite.model import AddressableReference, Json, NodeId, TransactionOperation
from orbit_lite.records import LoneLog, RecordsMachine
from orbit_lite.testing.clock import VirtualTimeLoop
from orbit_lite.two_phase._holds import ActorResource, HoldingJournal

ALICE = AddressableReference.of("Account", "alice")


def pytest_asyncio_loop_factories() -> dict[str, Any]:
    return {"virtual time": VirtualTimeLoop}


@dataclass
class Balance:
    cents: int = 0


@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def credit(self, cents: int, bonus: int = 0) -> int:
        self.state.cents += cents + bonus
        return self.state.cents

    async def debit(self, cents: int) -> int:
        if cents > self.state.cents:
            raise InvocationFailed.because("insufficient funds")
        self.state.cents -= cents
        return self.state.cents

    async def get(self) -> int:
        return self.state.cents

    async def remind(self) -> None:
        self.context.later("credit", 1, after=60.0)


class Everywhere:
    """A directory of one node."""

    def permit(self) -> int:
        return 1

    def epoch_of(self, reference: AddressableReference) -> int:
        return 0

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        return None

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        return NodeId("n1")

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(name)


class Node:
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
        registry = ActorRegistry()
        registry.register(Account)
        directory: Any = Everywhere()
        invoker: Any = None
        self.actors = ActorSystem(
            NodeId("n1"), registry=registry, invoker=invoker, directory=directory, records=self.journal
        )
        self.resource = ActorResource(ALICE, self.actors, self.journal)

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
        (("remind", None), "cannot record calls"),
    ],
)
async def test_an_operation_that_no_method_takes_is_refused(
    node: Node, operation: tuple[str, Json], problem: str
) -> None:
    with pytest.raises(InvocationFailed, match=problem):
        await node.prepare(operation)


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


async def test_other_transactions_do_not_release_an_actor(node: Node) -> None:
    await node.prepare(("credit", [5]))
    await node.resource.commit("t2")
    with pytest.raises(TimeoutError):
        await node.call("get")
