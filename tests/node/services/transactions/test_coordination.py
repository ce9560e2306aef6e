"""Transactions over real connections: two nodes that share a log, and a client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from orbit_lite import DurableList
from orbit_lite.actors import ActorSystem, actor
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.errors import (
    ClusterError,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    ParseError,
    Status,
    TransactionAborted,
)
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node import OrbitClient
from orbit_lite.node.services.actors.peers import PeerStreams
from orbit_lite.node.services.transactions import coordination
from orbit_lite.node.services.transactions.participation import TransactionPeers, TransactionPeerService
from orbit_lite.rpc import Channel, ConnectionPool, InvalidArgument, Server
from orbit_lite.services import ActorsService, TransactionsService
from orbit_lite.services.callers import CLUSTER_METADATA
from orbit_proto.orbit import lite
from tests.helpers.bank import Balance, Funds
from tests.helpers.systems import FixedHomes, make_system

if TYPE_CHECKING:
    pass

pytestmark = pytest.mark.quick


@actor("Account")
class Account(Funds):
    async def pay(self, target: str, cents: int) -> int:
        self.state.cents -= cents
        return await self.context.actor(Account, target).add(cents)

    async def add_at_the_last_moment(self) -> None:
        self.state.cents += 1
        if UPSETS:
            UPSETS.pop()()

    async def try_to_add(self, how: str) -> bool:
        return await try_to_add(self.context, how)


#: What happens just before the reply leaves, and the timeouts of the calls that were meant to be given up.
UPSETS: list[Any] = []
TIMEOUTS: list[float] = []


def hold_replies(call: asyncio.Future[None]) -> None:
    """Let the coordinator's node send nothing until the call has ended for its caller."""
    for connection in Bank.server._connections.open:
        connection.pause_writing()
        call.add_done_callback(lambda _, resume=connection.resume_writing: resume())


async def try_to_add(caller: Any, how: str) -> bool:
    """Add a cent to alice's, and return whether the call succeeded. The first one that runs is given up too late."""
    while True:
        is_first = bool(UPSETS) or not TIMEOUTS
        timeout = 0.05 * 2 ** len(TIMEOUTS) if is_first and how == "timeout" else 30
        call = asyncio.ensure_future(caller.actor(Account, "1 alice", timeout=timeout).add_at_the_last_moment())
        if is_first:
            TIMEOUTS.append(timeout)
            UPSETS[:] = [call.cancel if how == "cancel" else partial(hold_replies, call)]
        await asyncio.wait([call])
        if call.cancelled():
            return False
        error = call.exception()
        if not (isinstance(error, TimeoutError) and UPSETS):  # else a busy machine used up its time before it ran
            return error is None


@actor("Diary")
class Diary:
    lines: DurableList[str]

    async def write(self, line: str) -> None:
        self.lines.append(line)

    async def read(self) -> list[str]:
        return await self.lines.slice(0, 10)


class Homes(FixedHomes):
    """The directory of a node: actors whose names begin with its number live there."""

    urls: dict[NodeId, str]

    def home_of(self, reference: AddressableReference) -> NodeId:
        return NodeId(f"node-{str(reference.key)[0]}")

    async def resolve_node(self, node_id: NodeId) -> str:
        return self.urls[node_id]


class Bank:
    """nodes: two actor systems. client: knows the first one, whose server and service are `server` and `front`."""

    server: Server
    front: TransactionsService

    def __init__(self, nodes: list[ActorSystem], client: OrbitClient) -> None:
        self.nodes = nodes
        self.client = client

    async def balances(self) -> list[int]:
        return [await self.client.actor(Account, key).add(0) for key in ("1 alice", "2 bob")]

    async def transfer(self, cents: int) -> str:
        await self.client.actor(Account, "2 bob").add(cents)
        await self.client.actor(Account, "1 alice").add(-cents)
        return "done"


@pytest.fixture
async def bank(serve, stack: AsyncExitStack) -> AsyncIterator[Bank]:
    machine = RecordsMachine()
    log, clock = LoneLog(machine), count(1)
    Homes.urls = {}
    nodes = []
    for name in ("node-1", "node-2"):
        node_id = NodeId(name)
        homes: Any = Homes(node_id)
        pool = await stack.enter_async_context(ConnectionPool(metadata={CLUSTER_METADATA: "bank"}))
        peers = PeerStreams(node_id, homes, pool)
        stack.push_async_callback(peers.close)
        journal = Journal(log, machine, name=name, clock=lambda: next(clock))
        stack.push_async_callback(journal.close)
        ports = {"invoker": peers, "directory": homes, "coordinators": TransactionPeers(peers, pool)}
        system = make_system(Account, Diary, node_id=node_id, records=journal, **ports)
        nodes.append(await stack.enter_async_context(system))
        service = TransactionsService(system.transactions)
        server = await serve(
            ActorsService(node_id, system, peers),
            service,
            TransactionPeerService(system, system.transactions, system.deadlocks),
        )
        Homes.urls[node_id] = f"http://127.0.0.1:{server.port}"
        if name == "node-1":
            Bank.server, Bank.front = server, service
    client = await stack.enter_async_context(OrbitClient(Homes.urls[NodeId("node-1")]))
    await client.actor(Account, "1 alice").add(10)
    yield Bank(nodes, client)
    assert not any(len(node.transactions.locks) for node in nodes)


async def test_a_client_commits_over_two_nodes_once_for_each_id(bank: Bank) -> None:
    assert [await bank.client.transact(bank.transfer, 4, id="order-77") for _ in range(2)] == ["done", "done"]
    assert await bank.balances() == [6, 4]
    outcome = await bank.client.outcome("order-77")
    assert (outcome.is_committed, outcome.result) == (True, '"done"')


@pytest.mark.parametrize("how", ["cancel", "timeout"])
@pytest.mark.parametrize("caller", ["client", "method on another node"])
async def test_a_call_that_its_caller_gave_up_too_late_does_not_commit(bank: Bank, caller: str, how: str) -> None:
    TIMEOUTS.clear()

    async def work() -> bool:
        await bank.client.actor(Account, "1 alice").add(0)
        if caller == "client":
            return await try_to_add(bank.client, how)
        return await bank.client.actor(Account, "2 bob").try_to_add(how)

    assert await bank.client.transact(work)
    assert not UPSETS
    assert await bank.balances() == [11, 0]


async def test_rows_commit_through_another_node(bank: Bank) -> None:
    diary = bank.client.actor(Diary, "2 bob")

    async def work(line: str) -> None:
        await bank.transfer(1)
        await diary.write(line)

    await bank.client.transact(work, "kept")
    assert (await diary.read(), await bank.balances()) == (["kept"], [9, 1])


async def test_the_first_result_of_a_named_function_is_kept_even_if_it_calls_nobody(bank: Bank) -> None:
    results = iter(["first", "second"])

    async def draw() -> str:
        return next(results)

    assert [await bank.client.transact(draw, id="lottery") for _ in range(2)] == ["first", "first"]


async def test_what_the_clients_function_raises_undoes_everything(bank: Bank) -> None:
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await bank.client.transact(bank.transfer, 11)
    assert await bank.balances() == [10, 0]


async def test_an_actor_on_another_node_says_why_it_refuses(bank: Bank) -> None:
    with pytest.raises(InvocationFailed) as refusal:
        await bank.client.transact(bank.transfer, -1)
    assert refusal.value.reason == "insufficient funds"


async def test_an_id_that_was_aborted_may_run_again(bank: Bank) -> None:
    assert not (await bank.client.outcome("order-78")).is_committed
    assert await bank.client.transact(bank.transfer, 1, id="order-78") == "done"


async def test_calls_of_an_actor_join_through_the_coordinator(bank: Bank) -> None:
    async def pay(cents: int) -> None:
        await bank.client.actor(Account, "2 bob").add(7)
        await bank.client.actor(Account, "2 bob").pay("1 alice", cents)
        if cents > 5:
            raise KeyError(cents)

    await bank.client.transact(pay, 5)
    with pytest.raises(KeyError):
        await bank.client.transact(pay, 6)
    assert await bank.balances() == [15, 2]


async def test_a_lost_client_leaves_no_lock(bank: Bank) -> None:
    async def leave() -> None:
        await bank.client.actor(Account, "2 bob").add(1)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        await bank.client.transact(leave)
    assert await bank.balances() == [10, 0]


async def test_a_part_that_raised_spoils_the_whole_transaction(bank: Bank) -> None:
    async def part(cents: int) -> None:
        with pytest.raises(InvocationFailed):
            await bank.client.transact(bank.transfer, cents)

    with pytest.raises(TransactionAborted, match="a part of it raised InvocationFailed"):
        await bank.client.transact(part, 11)
    assert await bank.balances() == [10, 0]


async def test_a_kept_result_has_its_type_even_if_that_of_an_argument_is_unknown(bank: Bank) -> None:
    class Local: ...

    async def deposit(_: Local) -> Balance:
        return Balance(await bank.client.actor(Account, "2 bob").add(1))

    assert [await bank.client.transact(deposit, Local(), id="once") for _ in range(2)] == [Balance(1)] * 2


async def test_clients_cannot_speak_as_nodes(bank: Bank) -> None:
    url = Homes.urls[NodeId("node-1")]
    async with Channel("127.0.0.1", int(url.rpartition(":")[2])) as channel:
        peer, actors = lite.TransactionPeerStub(channel), lite.ActorsStub(channel)
        call = lite.InvokeRequest(type="Account", key="1 alice", method="add", arguments="[1]")
        transacted = lite.TransactedCall(lite.TransactionContext(1, "x", 0, "node-9", 1), bytes(call))
        for attempt in (
            peer.take_part(transacted),
            lite.TransactionsStub(channel).invoke(transacted),
            actors.invoke(lite.InvokeRequest(type="Account", key="1 alice", method="$prepare", arguments='["x", []]')),
            actors.invoke(lite.InvokeRequest(type="Account", key="1 alice", method="add", call_id="@1/5/0")),
            bank.client.transact(bank.client.actor("Account", "1 alice").invoke, "$prepare", "x", []),
        ):
            with pytest.raises(ClusterError) as refused:
                await attempt
            assert refused.value.code is Status.PERMISSION_DENIED


async def test_names_that_the_cluster_remembers_are_short(bank: Bank) -> None:
    url = Homes.urls[NodeId("node-1")]
    async with Channel("127.0.0.1", int(url.rpartition(":")[2])) as channel:
        name = "x" * 20_000
        call = lite.InvokeRequest(type="Account", key="1 alice", method="add", arguments="[1]", call_id=name)
        for attempt in (
            lite.TransactionsStub(channel).settle(lite.SettleRequest(name)),
            lite.ActorsStub(channel).invoke(call),
        ):
            with pytest.raises((ParseError, InvalidArgument)):
                await attempt


async def test_calls_that_begin_together_belong_to_one_transaction(bank: Bank) -> None:
    async def split() -> None:
        accounts = [bank.client.actor(Account, key) for key in ("1 alice", "2 bob", "2 carol")]
        await asyncio.gather(*(account.add(1) for account in accounts))
        raise KeyError

    with pytest.raises(KeyError):
        await bank.client.transact(split)
    assert await bank.balances() == [10, 0]


async def test_a_transaction_without_calls_needs_no_node(bank: Bank) -> None:
    async def think() -> str:
        return "done"

    assert await bank.client.transact(think) == "done"


async def test_the_transactions_of_a_client_that_closes_are_undone(bank: Bank) -> None:
    has_called = asyncio.Event()

    async def stay(client: OrbitClient) -> None:
        await client.actor(Account, "2 bob").add(1)
        has_called.set()
        await asyncio.Event().wait()

    async with OrbitClient(Homes.urls[NodeId("node-1")]) as other:
        lost = asyncio.create_task(other.transact(stay, other))
        await has_called.wait()
    assert await bank.balances() == [10, 0]
    lost.cancel()
    await asyncio.wait([lost])


async def test_a_node_that_shuts_down_lets_its_clients_go_after_their_last_transaction(bank: Bank) -> None:
    async def drain_meanwhile() -> None:
        await bank.client.actor(Account, "1 alice").add(1)
        bank.front.drain()
        await bank.client.actor(Account, "1 alice").add(1)

    await bank.client.transact(drain_meanwhile)
    assert await bank.balances() == [12, 0]
    assert (await bank.server.drain(30.0)).cancelled == 0


async def attending(url: str, stack: AsyncExitStack) -> tuple[lite.TransactionsStub, int]:
    """Return the service, and the name of a client that stays until the stack is closed."""
    channel = await stack.enter_async_context(Channel("127.0.0.1", int(url.rpartition(":")[2])))
    stub = lite.TransactionsStub(channel)
    replies: Any = stub.attend(lite.AttendRequest())
    stack.push_async_callback(replies.aclose)
    return stub, (await anext(replies)).client


@pytest.mark.usefixtures("idle_time")
async def test_no_client_locks_an_actor_for_good(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordination, "_SILENCE", 0.0)
    monkeypatch.setattr(coordination, "_LOOK", 0.01)
    async with AsyncExitStack() as stack:
        stub, client = await attending(Homes.urls[NodeId("node-1")], stack)

        def first_call(key: str, name: str) -> lite.TransactedCall:
            call = lite.InvokeRequest(type="Account", key=key, method="add", arguments="[1]")
            return lite.TransactedCall(call=bytes(call), client=client, number=7, id=name)

        await stub.invoke(first_call("1 alice", "one"), timeout=0.5)
        with pytest.raises(OrbitError, match="attempt 7 goes on"):  # it would take the first one's place
            await stub.invoke(first_call("2 bob", "two"))
        assert await bank.balances() == [10, 0]  # the client is still there, and silent


async def test_a_client_has_so_many_transactions_at_a_time(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordination, "_MOST_RUNS", 2)
    async with AsyncExitStack() as stack:
        stub, client = await attending(Homes.urls[NodeId("node-1")], stack)
        for number in range(2):
            await stub.begin(lite.BeginRequest(client, number, f"order-{number}"))
        with pytest.raises(OverloadedError):
            await stub.begin(lite.BeginRequest(client, 2, "order-2"))


async def test_an_attempt_whose_commit_has_overtaken_its_beginning_does_not_begin(bank: Bank) -> None:
    async with AsyncExitStack() as stack:
        stub, client = await attending(Homes.urls[NodeId("node-1")], stack)
        with pytest.raises(TransactionAborted):
            await stub.commit(lite.CommitRequest(client, 1, "null"))
        with pytest.raises(TransactionAborted):
            await stub.begin(lite.BeginRequest(client, 1, "order"))
