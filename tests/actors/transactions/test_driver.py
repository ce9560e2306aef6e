"""Transactions over actors on several nodes, seen from their callers."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import contextvars
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from orbit_lite._base.backoff import FAILOVER, Backoff
from orbit_lite.actors import ActorContext, ActorSystem, actor
from orbit_lite.actors.proxy import proxy_to
from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.errors import ConnectError, DrainingError, InvocationFailed, LeaseExpired, StateUnavailable
from orbit_lite.model import AddressableReference, InvocationRequest, Json
from tests.helpers.bank import Funds

if TYPE_CHECKING:
    from tests.actors.transactions.cluster import Cluster as World

    Cluster = Callable[..., World]


@dataclass
class Balance:
    cents: int = 0
    notes: int = 0


@actor("Account")
class Account(Funds):
    state: Balance

    async def send(self, target: str, cents: int) -> int:
        """Do as `pay`, but atomically by itself."""
        self.state.cents -= 1000

        async def both() -> int:
            self.state.cents += 1000 - cents
            if self.state.cents < 0:
                raise InvocationFailed.because("insufficient funds")
            return await self.context.actor(Account, target).add(cents)

        left = await self.context.transact(both)
        self.state.notes += 1
        return left

    async def pay(self, target: str, cents: int) -> int:
        await self.add(-cents)
        return await self.context.actor(Account, target).add(cents)


async def test_both_accounts_change(cluster: Cluster) -> None:
    world = cluster(Account)
    node = world.any
    alice, bob = node.ref("Account", "alice"), node.ref("Account", "bob")
    await alice.invoke("add", 10)

    async def transfer(cents: int) -> Json:
        await alice.invoke("add", -cents)
        return await bob.invoke("add", cents)

    assert await node.run_transaction(transfer, [4]) == 4
    assert [await alice.invoke("get"), await bob.invoke("get")] == [6, 4]
    assert not world.locked


async def test_neither_changes_if_the_function_raises(cluster: Cluster) -> None:
    world = cluster(Account)
    node = world.any
    alice, bob = node.ref("Account", "alice"), node.ref("Account", "bob")

    async def transfer(cents: int) -> None:
        await bob.invoke("add", cents)
        await alice.invoke("add", -cents)

    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await node.run_transaction(transfer, [4])
    assert [await alice.invoke("get"), await bob.invoke("get")] == [0, 0]
    assert not world.locked


async def test_calls_that_actors_make_belong_to_the_transaction(cluster: Cluster) -> None:
    world = cluster(Account)
    node = world.any
    await node.ref("Account", "alice").invoke("add", 10)

    async def transfer() -> None:
        for target in "bcdefg":
            await node.ref("Account", "alice").invoke("pay", target, 1)
        raise KeyError("changed its mind")

    with pytest.raises(KeyError):
        await node.run_transaction(transfer, [])
    assert [await node.ref("Account", key).invoke("get") for key in ("alice", *"bcdefg")] == [10, 0, 0, 0, 0, 0, 0]
    assert not world.locked


async def test_transfers_in_opposite_directions_all_commit(cluster: Cluster) -> None:
    world = cluster(Account)

    async def transfer(node: ActorSystem, source: str, target: str) -> None:
        await node.ref("Account", source).invoke("add", 1)
        await asyncio.sleep(0.01)
        await node.ref("Account", target).invoke("add", -1)

    for key in ("alice", "bob"):
        await world.any.ref("Account", key).invoke("add", 20)
    async with asyncio.TaskGroup() as group:
        for number in range(20):
            node = world.any
            pair = ("alice", "bob") if number % 2 else ("bob", "alice")
            group.create_task(node.run_transaction(transfer, [node, *pair]))
    assert [await world.any.ref("Account", key).invoke("get") for key in ("alice", "bob")] == [20, 20]
    assert not world.locked


@pytest.mark.parametrize("age", [0.3, 3.5, 14.0])
async def test_a_cycle_ends_at_once_however_long_the_younger_transaction_has_run(cluster: Cluster, age: float) -> None:
    world = cluster(Account)
    node, closed = world.any, asyncio.Event()
    alice, bob = node.ref("Account", "alice"), node.ref("Account", "bob")

    async def older() -> float:
        await alice.invoke("add", 1)
        await closed.wait()
        began = world.now
        await bob.invoke("add", 1)
        return world.now - began

    async def younger() -> None:
        await bob.invoke("add", 1)
        await alice.invoke("add", 1)

    async with asyncio.TaskGroup() as group:
        waited = group.create_task(node.run_transaction(older, []))
        await asyncio.sleep(0.02)
        group.create_task(node.run_transaction(younger, []))
        await asyncio.sleep(0.02)
        group.create_task(node.run_transaction(bob.invoke, ["get"]))  # makes bob's node ask about the holder
        await asyncio.sleep(age)
        closed.set()
    assert waited.result() < 0.1


async def test_an_actor_takes_part_in_the_transaction_that_its_method_begins(cluster: Cluster) -> None:
    world = cluster(Account)
    alice, bob = (world.any.ref("Account", key) for key in ("alice", "bob"))
    await alice.invoke("add", 10)
    assert await alice.invoke("send", "bob", 4) == 4
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await alice.invoke("send", "bob", 7)
    assert [await alice.invoke("get"), await bob.invoke("get")] == [6, 4]
    assert not world.locked


async def test_a_function_runs_again_after_a_call_whose_end_nobody_knows(cluster: Cluster) -> None:
    world = cluster(Account)
    node, attempts = world.any, []

    async def transfer() -> None:
        attempts.append("one")
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(0.0001 if len(attempts) == 1 else 10):
                await node.ref("Account", "alice").invoke("add", 5)
        await node.ref("Account", "bob").invoke("add", 5)

    await node.run_transaction(transfer, [])
    assert len(attempts) == 2
    assert [await node.ref("Account", key).invoke("get") for key in ("alice", "bob")] == [5, 5]


async def test_a_function_runs_again_until_the_actors_node_is_back(cluster: Cluster) -> None:
    world = cluster(Account)
    home = world.home_of("Account", "alice").node_id
    world.dead.add(home)
    asyncio.get_running_loop().call_later(15, world.dead.clear)

    async def credit() -> Json:
        return await world.systems[world.client].ref("Account", "alice").invoke("add", 5)

    assert await world.systems[world.client].run_transaction(credit, []) == 5


async def test_a_method_that_gives_many_values_is_refused(cluster: Cluster) -> None:
    node = cluster(Account).any

    async def read() -> None:
        async for _ in node.ref("Account", "alice").stream("history"):
            raise AssertionError("it was called")

    with pytest.raises(InvocationFailed, match="returns a stream, which transactions do not support"):
        await node.run_transaction(read, [])


async def test_a_call_that_its_roll_back_has_overtaken_leaves_no_lock(cluster: Cluster) -> None:
    world = cluster(Account)
    home, reference = world.home_of("Account", "alice"), AddressableReference.of("Account", "alice")
    run = await world.systems[world.client].transactions.begin(None)
    assert isinstance(run, LocalRun)
    home.transactions.release(run.attempt)
    await home.handle(InvocationRequest(reference, "add", "[1]", transaction=run.attempt), source=None)
    assert not world.locked
    assert await home.ref("Account", "alice").invoke("get") == 0


async def test_a_dead_coordinator_leaves_no_lock(cluster: Cluster) -> None:
    world = cluster(Account)
    client = world.systems[world.client]

    async def die() -> None:
        for key in ("alice", *"bcdef"):
            await client.ref("Account", key).invoke("add", 1)
        world.dead.add(world.client)
        await client.ref("Account", "bob").invoke("add", 1)

    dying = asyncio.create_task(client.run_transaction(die, []))
    await asyncio.sleep(1)
    assert world.dead
    began = asyncio.get_running_loop().time()
    assert await world.any.ref("Account", "alice").invoke("get") == 0
    assert asyncio.get_running_loop().time() - began < 1
    assert not world.locked
    dying.cancel()


@pytest.mark.parametrize(("is_awaited", "most"), [(True, 2.0), (False, 7.0)])
async def test_a_dead_coordinators_lock_ends_soon_however_old_it_is(
    cluster: Cluster, is_awaited: bool, most: float
) -> None:
    world = cluster(Account)
    client = world.systems[world.client]

    async def hold() -> None:
        await client.ref("Account", "alice").invoke("add", 1)
        await asyncio.Event().wait()

    holding = asyncio.create_task(client.run_transaction(hold, []))
    await asyncio.sleep(21)
    world.dead.add(world.client)
    async with asyncio.TaskGroup() as group:
        if is_awaited:
            group.create_task(world.any.ref("Account", "alice").invoke("get"))
        await asyncio.sleep(most)
        assert not world.locked
    holding.cancel()
    await asyncio.wait([holding])


@pytest.mark.parametrize("at", [3.0, 14.0])
async def test_a_long_transaction_survives_a_few_questions_that_get_no_answer(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, at: float
) -> None:
    world = cluster(Account)
    client, attempts = world.systems[world.client], []

    async def hold() -> None:
        attempts.append("one")
        await client.ref("Account", "alice").invoke("add", 1)
        await asyncio.sleep(18)

    async def fail(*_: object, **__: object) -> None:
        raise ConnectError("the network is down")

    async with asyncio.TaskGroup() as group:
        group.create_task(client.run_transaction(hold, []))
        await asyncio.sleep(0.1)
        group.create_task(world.any.ref("Account", "alice").invoke("get"))
        await asyncio.sleep(at)
        for _ in range(2):  # an answer in between makes the node forget the first fault
            with monkeypatch.context() as fault:
                fault.setattr(world.home_of("Account", "alice").transactions.others, "ask", fail)
                await asyncio.sleep(0.5)
            await asyncio.sleep(1.0)
    assert len(attempts) == 1


@pytest.mark.parametrize("is_wanted", [False, True])
async def test_a_lock_in_doubt_is_logged_once_and_ends_soon_after_the_log_is_back(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, is_wanted: bool
) -> None:
    caplog.set_level(logging.INFO, "orbit_lite.actors")
    world = cluster(Account)
    client, node = world.systems[world.client], world.any

    async def read() -> Json:
        await asyncio.sleep(1)
        return await node.ref("Account", "alice").invoke("get")

    async def die() -> None:
        await client.ref("Account", "alice").invoke("add", 1)
        world.dead.add(world.client)
        await asyncio.Event().wait()

    def refuse(_: str) -> None:
        raise StateUnavailable("there is no majority")

    with monkeypatch.context() as outage:
        outage.setattr(world.log, "settle", refuse)
        reading = asyncio.create_task(node.run_transaction(read, []) if is_wanted else read())
        await asyncio.sleep(0.01)
        dying = asyncio.create_task(client.run_transaction(die, []))
        await asyncio.sleep(21)
        assert world.locked
    async with asyncio.timeout(0.5):
        assert await reading == 0
    assert caplog.text.count("does not answer") == caplog.text.count("is in doubt") == 1
    dying.cancel()
    await asyncio.wait([dying])


async def test_a_function_runs_again_if_an_actor_loses_its_place(cluster: Cluster) -> None:
    world = cluster(Account)
    node, attempts = world.any, []

    async def transfer() -> None:
        await node.ref("Account", "alice").invoke("add", 5)
        attempts.append("one")
        if len(attempts) == 1:
            world.home_of("Account", "alice")._cells[AddressableReference.of("Account", "alice")].lifecycle.drop()
            other = node.ref("Account", "alice").invoke("get")  # begins a new life
            assert await asyncio.create_task(other, context=contextvars.Context()) == 0
        await node.ref("Account", "bob").invoke("add", 5)

    await node.run_transaction(transfer, [])
    assert len(attempts) == 2
    assert [await node.ref("Account", key).invoke("get") for key in ("alice", "bob")] == [5, 5]


async def test_a_function_runs_again_if_a_node_lost_its_locks_by_a_restart(cluster: Cluster) -> None:
    world = cluster(Account, nodes=1)
    client, seen = world.systems[world.client], list[Json]()

    async def look() -> Json:
        seen.append(await client.ref("Account", "alice").invoke("get"))
        if len(seen) == 1:
            await world.restart(world.ids[0])
            for key in ("alice", "bob"):
                await world.any.ref("Account", key).invoke("add", 5)
        return [seen[-1], await client.ref("Account", "bob").invoke("get")]

    assert await client.run_transaction(look, []) == [5, 5]


async def test_a_function_runs_again_if_another_node_may_have_run_what_it_read(cluster: Cluster) -> None:
    """As when the node was suspended, and has not noticed yet that its lease is over."""
    world = cluster(Account, nodes=1)
    client, attempts = world.systems[world.client], []
    [node] = world.ids

    async def look() -> Json:
        attempts.append("one")
        cents = await client.ref("Account", "alice").invoke("get")
        world.homes[node].lease = None if len(attempts) == 1 else 1
        asyncio.get_running_loop().call_later(1, setattr, world.homes[node], "lease", 1)
        return cents

    assert await client.run_transaction(look, []) == 0
    assert len(attempts) > 1


@pytest.mark.parametrize("method", ["send", "pay"])
async def test_a_function_runs_again_if_a_call_fails_after_its_method_has_returned(cluster, method):
    """Else the credit would commit without the debit, because the function catches the error."""
    world = cluster(Account, nodes=2)
    client, home = world.systems[world.client], world.home_of("Account", "alice")
    bob = next(key for key in "bcdefgh" if world.home_of("Account", key) is not home)
    alice, homes, errors = client.ref("Account", "alice"), world.homes[home.node_id], []
    await alice.invoke("add", 10)
    locks = world.home_of("Account", bob).transactions.locks
    locks.on_first_lock = lambda _: setattr(homes, "lease", 1 if errors else None)

    async def transfer() -> None:
        try:
            await alice.invoke(method, bob, 4)
        except LeaseExpired as error:
            errors.append(error)
            homes.lease = 1

    await client.run_transaction(transfer, [])
    assert len(errors) == 1
    assert [await client.ref("Account", key).invoke("get") for key in ("alice", bob)] == [6, 4]


Work = Callable[[ActorSystem, int, str, str], Awaitable[None]]


class Bank:
    """Clients that transfer and add up at random, and check what they see."""

    def __init__(self, world: World, *, accounts: int) -> None:
        self.world = world
        self.keys = [f"account {number}" for number in range(accounts)]
        self.total = 0
        self.ends: Counter[str] = Counter()

    async def open(self, cents: int) -> None:
        for key in self.keys:
            await self.world.any.ref("Account", key).invoke("add", cents)
        self.total = cents * len(self.keys)

    async def transfer(self, node: ActorSystem, cents: int, *keys: str) -> None:
        for key, change in zip(keys, (cents, -cents), strict=True):
            await node.ref("Account", key).invoke("add", change)

    async def pay(self, node: ActorSystem, cents: int, source: str, target: str) -> None:
        await node.ref("Account", source).invoke("pay", target, cents)

    async def send(self, node: ActorSystem, cents: int, source: str, target: str) -> None:
        await node.ref("Account", source).invoke("send", target, cents)

    async def add_up(self, node: ActorSystem, _: int, *__: str) -> None:
        keys = self.world.random.sample(self.keys, len(self.keys))
        seen: list[int] = [await proxy_to(Account, key, node, None).get() for key in keys]
        if sum(seen) != self.total:
            raise AssertionError(f"{seen} are not {self.total} together")

    async def work(self, rounds: int, own: ActorSystem | None = None) -> None:
        draw = self.world.random
        choices: list[Work] = [self.transfer, self.pay, self.send, self.add_up]
        for _ in range(rounds):
            node = own or self.world.any
            source, target = draw.sample(self.keys, 2)
            work = draw.choice(choices)
            args = node, draw.randint(1, 40), source, target
            try:
                async with asyncio.timeout(draw.choice([0.005, 0.05, 60, 60, 60])):
                    if work == self.send and draw.random() < 0.7:
                        await work(*args)
                    else:
                        await node.run_transaction(work, args)
                self.ends[work.__name__] += 1
            except InvocationFailed as error:
                self.ends[error.reason] += 1
            except builtins.TimeoutError:
                self.ends["cancelled"] += 1


@pytest.mark.same_everywhere
@pytest.mark.seeds(8, of=500)
async def test_the_sum_is_constant_for_all_who_look_whatever_happens(cluster: Cluster, seed: int) -> None:
    world = cluster(Account, seed=seed)
    bank = Bank(world, accounts=world.random.randint(2, 6))
    await bank.open(100)
    doomed = [asyncio.create_task(bank.work(9, world.systems[world.client])) for _ in range(3)]
    asyncio.get_running_loop().call_later(world.random.random(), world.dead.add, world.client)
    async with asyncio.TaskGroup() as group:
        for _ in range(8):
            group.create_task(bank.work(9))
    for task in doomed:
        task.cancel()
    await asyncio.wait(doomed)
    assert bank.ends.keys() <= {"transfer", "pay", "send", "add_up", "cancelled", "insufficient funds"}
    await asyncio.sleep(10)
    assert not world.locked
    await (node := world.any).run_transaction(bank.add_up, [node, 0])


async def test_an_actor_whose_node_missed_a_commit_reads_its_record_anew(cluster: Cluster) -> None:
    """As when the node was so far behind the log that it got the records from another one."""
    world = cluster(Account, nodes=2)
    home = world.home_of("Account", "alice")
    alice = world.systems[world.client].ref("Account", "alice")
    await alice.invoke("add", 1)
    world.log.listeners.remove(home.transactions.locks._ended)
    assert await world.systems[world.client].run_transaction(alice.invoke, ["add", 4]) == 5
    assert await alice.invoke("get") == 5
    assert not world.locked


async def test_a_method_that_runs_during_a_drain_may_begin_a_transaction(cluster: Cluster) -> None:
    has_begun, may_go_on = asyncio.Event(), asyncio.Event()

    @actor("Payer")
    class Payer:
        state: Balance
        context: ActorContext

        async def send(self, target: str, cents: int) -> int:
            has_begun.set()
            await may_go_on.wait()
            return await self.context.transact(self.context.actor(Account, target).add, cents)

    node = cluster(Account, Payer, nodes=1).any
    sending = asyncio.create_task(node.ref("Payer", "alice").invoke("send", "bob", 5))
    await has_begun.wait()
    draining = asyncio.create_task(node.drain(10.0))
    await asyncio.sleep(0)
    with pytest.raises(DrainingError):
        await node.run_transaction(asyncio.sleep, [0])
    may_go_on.set()
    assert await sending == 5
    assert (await draining).cancelled == 0


@pytest.mark.parametrize(("backoff", "attempts"), [(FAILOVER, 2), (None, 1)])
async def test_a_call_that_did_not_run_is_retried_once_unless_retries_are_off(
    cluster: Cluster, backoff: Backoff | None, attempts: int
) -> None:
    world = cluster(Account, nodes=1, backoff=backoff)
    world.dead.update(world.ids)
    client = world.systems[world.client]

    async def deposit() -> None:
        with pytest.raises(ConnectError):
            await client.ref("Account", "alice").invoke("add", 1)
        raise LookupError(world.refused)  # ends the transaction without a rerun

    with pytest.raises(LookupError) as caught:
        await client.run_transaction(deposit, [])
    assert caught.value.args == (attempts,)
