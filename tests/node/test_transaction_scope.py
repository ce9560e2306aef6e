"""A transaction owns every call that begins inside it: on nodes and clients, over real connections."""

import asyncio
import itertools
from contextlib import suppress
from uuid import uuid4

import pytest

from orbit_lite import InvocationFailed, OrbitClient, TransactionAborted, actor
from orbit_lite.actors.transactions import locks
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.errors import Executed, ParseError
from tests.helpers.bank import Funds
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import settle


@actor("Account")
class Account(Funds):
    def __init__(self, tasks):
        self._tasks = tasks

    async def hang(self) -> None:
        self.state.cents += 1
        self._tasks["began"].set()
        await asyncio.Event().wait()

    async def pay(self, target: str, cents: int, id: str | None, then_fail: bool) -> None:
        async def both():
            await self.add(-cents)
            await self.context.actor(Account, target).add(cents)

        await self.context.transact(both, id=id)
        if then_fail:
            raise InvocationFailed.because("no receipt")

    async def leave_task(self, target: str, then_fail: bool) -> None:
        async def tip():
            await self._tasks["go"].wait()
            return await self.context.actor(Account, target).add(1)

        self._tasks["tip"] = asyncio.create_task(tip())
        if then_fail:
            raise InvocationFailed.because("no")


class Bank:
    """Alice and Carol live on the first node, Bob and Dave on the second."""

    def __init__(self, nodes, caller, tasks):
        self.nodes, self.caller, self.tasks = nodes, caller, tasks
        self.transact = caller.transact

    def __getitem__(self, key):
        return self.caller.actor(Account, key)

    async def transfer(self, source, target, cents):
        await self[source].add(-cents)
        await self[target].add(cents)

    async def balances(self, *keys):
        return [await self[key].add(0) for key in keys]


@pytest.fixture(params=["node", "client"])
async def bank(request, tmp_path, monkeypatch):
    monkeypatch.setattr(locks, "_LOOK", 3600.0)  # no lock may need the periodic question to its coordinator
    tasks = {"go": asyncio.Event(), "began": asyncio.Event()}
    homes = {"Account:alice": "one", "Account:carol": "one", "Account:bob": "two", "Account:dave": "two"}
    async with Cluster(tmp_path, placement=homes) as cluster:
        for name in ("one", "two"):
            node = cluster.make(name, **cluster.place())
            node.register(Account, tasks=tasks)
            await node.start()
        nodes = list(cluster.nodes.values())
        await nodes[0].wait_for_members(2)
        caller = nodes[0] if request.param == "node" else await cluster.enter_async_context(OrbitClient(nodes[0].url))
        bank = Bank(nodes, caller, tasks)
        for key in ("alice", "bob"):
            await bank[key].add(100)
        yield bank


async def test_tasks_that_outlive_the_function_change_nothing(bank):
    go, late = asyncio.Event(), []

    async def slow_transfer():
        await bank["alice"].add(-100)
        debited.set()
        await go.wait()
        await bank["bob"].add(100)

    async def failing():
        await debited.wait()
        await bank.transfer("carol", "dave", 100)

    async def both():
        late.append(asyncio.create_task(slow_transfer()))
        await asyncio.gather(late[0], failing())

    debited = asyncio.Event()
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await bank.transact(both)

    async def after(work):
        await go.wait()
        await work()

    async def forgetful():
        late.append(asyncio.create_task(after(lambda: bank["bob"].add(1))))
        late.append(asyncio.create_task(after(lambda: bank.transact(bank.transfer, "alice", "bob", 1))))
        await bank["dave"].add(5)

    await bank.transact(forgetful)
    go.set()
    for error in await asyncio.gather(*late, return_exceptions=True):
        assert isinstance(error, TransactionAborted)
        assert "outlived its transaction" in str(error)
        assert (error.executed, error.retryable) == (Executed.NO, False)
    assert await bank.balances("alice", "bob", "carol", "dave") == [100, 100, 0, 5]


async def test_calls_of_threads_and_those_inside_another_callers_transaction_belong_to_it(bank):
    other = bank.nodes[1]

    async def inner():
        await bank["dave"].add(1)

    async def function():
        assert await asyncio.to_thread(lambda: asyncio.run(bank["bob"].add(1))) == 101
        await other.transact(inner)
        raise LookupError

    with pytest.raises(LookupError):
        await bank.transact(function)
    assert await bank.balances("bob", "dave") == [100, 0]


async def test_a_task_group_that_cancels_a_call_raises_its_own_error_once_and_frees_the_actor(bank):
    runs = []

    async def refuse():
        await bank.tasks["began"].wait()
        await bank["carol"].add(-1)

    async def grouped():
        runs.append(await bank["carol"].add(0))  # the first call of a client runs alone
        async with asyncio.TaskGroup() as group:
            group.create_task(bank["bob"].hang())
            group.create_task(refuse())

    with pytest.raises(ExceptionGroup) as raised:
        await bank.transact(grouped)
    assert (len(runs), raised.group_contains(InvocationFailed, match="insufficient")) == (1, True)
    assert await bank.balances("bob") == [100]

    async def gathered():
        await bank["carol"].add(0)
        await asyncio.gather(bank["bob"].hang(), refuse())

    bank.tasks["began"].clear()
    with pytest.raises(InvocationFailed):
        await bank.transact(gathered)
    assert await bank.balances("bob") == [100]


async def test_a_function_that_returns_during_a_call_or_a_nested_transaction_commits_nothing(bank):
    async def half():
        await bank["alice"].add(-1)
        bank.tasks["began"].set()
        await asyncio.Event().wait()

    for work in (bank["bob"].hang, lambda: bank.transact(half)):
        left = []

        async def function(work=work, left=left):
            left.append(asyncio.ensure_future(work()))
            await bank.tasks["began"].wait()

        bank.tasks["began"].clear()
        with pytest.raises(TransactionAborted, match="await all of them"):
            await bank.transact(function)
        assert await bank.balances("alice", "bob") == [100, 100]
        left[0].cancel()
        await asyncio.gather(*left, return_exceptions=True)


async def test_a_nested_transaction_that_is_cut_short_dooms_the_outer_one(bank):
    async def half():
        await bank["alice"].add(-1)
        await asyncio.Event().wait()

    async def by_wait_for():
        with suppress(TimeoutError):
            await asyncio.wait_for(bank.transact(half), 0.02)

    async def by_its_timeout():
        with suppress(TransactionAborted):
            await bank.transact(half, timeout="20ms")

    async def by_its_method(source):
        with suppress(InvocationFailed):
            await bank[source].pay("carol", 5, None, True)

    for function, *args in ((by_wait_for,), (by_its_timeout,), (by_its_method, "alice"), (by_its_method, "bob")):
        with pytest.raises(TransactionAborted) as raised:
            await bank.transact(function, *args)
        assert not raised.value.retryable
    assert await bank.balances("alice", "bob", "carol") == [100, 100, 0]


async def test_only_the_tasks_of_a_method_that_has_returned_leave_the_transaction(bank):
    async def function(key, then_fail):
        await bank[key].leave_task("dave", then_fail)
        bank.tasks["go"].set()
        assert await bank.tasks["tip"]
        raise LookupError

    for key in ("alice", "bob"):
        bank.tasks["go"].clear()
        with pytest.raises(LookupError):
            await bank.transact(function, key, False)
        bank.tasks["go"].clear()
        with pytest.raises(InvocationFailed):
            await bank.transact(function, key, True)
        bank.tasks["go"].set()
        with pytest.raises(TransactionAborted):
            await bank.tasks["tip"]
    assert await bank.balances("dave") == [2]


@pytest.mark.parametrize("id", [False, True])
async def test_a_transaction_that_is_cancelled_at_any_await_frees_its_actors(bank, id):
    async def function():
        await asyncio.gather(bank["alice"].add(1), bank["bob"].add(1))

    for rounds in itertools.count():
        task = asyncio.create_task(bank.transact(function, id=uuid4() if id else None))
        await settle(rounds)
        has_ended = not task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        alice, bob = await bank.transact(bank.balances, "alice", "bob", timeout=20)
        assert alice == bob
        if has_ended or rounds == 120:
            break


async def test_a_nested_id_takes_effect_once_wherever_it_comes_again(bank):
    async def deposit() -> int:
        return await bank["dave"].add(100)

    async def order(id):
        return [await bank.transact(deposit, id=id) for _ in range(2)]

    async def refused(id):
        await order(id)
        raise LookupError

    with pytest.raises(LookupError):
        await bank.transact(refused, "order-77")
    for _ in range(2):
        assert await bank.transact(order, "order-77") == [100, 100]
    assert await bank.transact(deposit, id="order-77") == 100
    assert (await bank.caller.outcome("order-77")).result == "100"
    assert await bank.transact(order, "order-78", id="order-78") == [200, 300]  # it is the outer transaction itself
    for source in ("alice", "bob"):
        for _ in range(2):
            await bank.transact(bank[source].pay, "carol", 5, f"from-{source}", False)
    assert await bank.balances("alice", "bob", "carol", "dave") == [95, 95, 10, 300]


@pytest.mark.parametrize("is_nested", [False, True])
async def test_no_retry_commits_after_the_outcome_was_not_committed(bank, is_nested):
    began, go = asyncio.Event(), asyncio.Event()

    async def function():
        began.set()
        await go.wait()
        await bank.transfer("alice", "bob", 5)

    async def named():
        await bank.transact(function, id="order-77")

    task = asyncio.create_task(bank.transact(named) if is_nested else named())
    await began.wait()
    assert not (await bank.nodes[1].outcome("order-77")).is_committed
    go.set()
    with pytest.raises(TransactionAborted):
        await task
    assert await bank.balances("alice", "bob") == [100, 100]
    await named()
    assert await bank.balances("alice", "bob") == [95, 105]


@pytest.mark.parametrize("bank", ["client"], indirect=True)
async def test_a_client_that_is_cancelled_before_its_commit_is_sent_leaves_no_lock(bank, monkeypatch):
    async def cancelled(*_):
        task.cancel()
        await asyncio.sleep(0)  # as while it waits for a connection

    async def function():
        await bank.transfer("alice", "bob", 5)
        monkeypatch.setattr(current_scope.get().run._node, "ask", cancelled)

    await asyncio.wait([task := asyncio.create_task(bank.transact(function))])
    assert task.cancelled()
    assert await bank.caller.actor(Account, "alice", timeout=10).add(0) == 100


async def test_ids_are_checked_before_anything_runs(bank):
    for id in (uuid4(), 77):
        for spelling in (id, str(id)):
            await bank.transact(bank.transfer, "alice", "bob", 1, id=spelling)
        assert (await bank.caller.outcome(id)).is_committed
    for id in ("", b"77", 1.5, True, "\ud800", "x" * 20_000):
        with pytest.raises(ParseError, match="id"):
            await bank.transact(bank.transfer, "alice", "bob", 1, id=id)
        with pytest.raises(ParseError, match="id"):
            await bank.caller.outcome(id)
    assert await bank.balances("alice", "bob") == [98, 102]
