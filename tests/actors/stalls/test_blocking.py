"""A `@blocking` method runs on a thread, with the rules of any method."""

import asyncio
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, blocking, read_only
from orbit_lite._base.background import create_task
from orbit_lite.actors import ActorConfig
from orbit_lite.errors import CommitRefused, ConfigurationError, Executed, TimeoutError, TransactionAborted
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.waiting import until

#: Real seconds after which a thread stops waiting for a test that has failed.
PATIENCE = 30


@dataclass
class Balance:
    cents: int = 0
    notes: list[str] = field(default_factory=list)


@actor("Account")
class Account:
    """Runs the scripts of the tests as its methods."""

    state: Balance
    context: ActorContext

    def __init__(self, scripts):
        self._scripts = scripts

    @blocking
    def run(self, name: str):
        return self._scripts[name](self)

    @read_only
    @blocking
    def read(self, name: str):
        return self._scripts[name](self)

    async def wait(self, name: str):
        return await self._scripts[name](self)

    @blocking
    def credit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def nap(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def balance(self) -> Balance:
        return self.state

    def other(self, key="bob"):
        return self.context.actor(Account, key)


def hosting(stage, *scripts):
    stage.register(Account, scripts={script.__name__: script for script in scripts})
    return stage


@pytest.fixture(params=[MemoryNode, MemoryCluster])
def stage(request):
    return request.param()


class Gate:
    """Holds a thread until the test opens it."""

    def __init__(self):
        self._reached, self._open = threading.Event(), threading.Event()
        self.open = self._open.set

    def hold(self):
        self._reached.set()
        assert self._open.wait(PATIENCE)

    async def reached(self):
        await until(self._reached.is_set, every=0.001)


@virtual_time
async def test_it_runs_on_a_thread_and_saves_its_state_and_scheduled_calls(stage):
    def plan(self):
        self.state.notes.append("planned")
        self.context.later("credit", 5, after="1m")
        return threading.get_ident()

    def recorded(self):
        return len(asyncio.run(self.context.recorded()))

    alice = hosting(stage, plan, recorded).actor(Account, "alice")
    assert await alice.run("plan") != threading.get_ident()
    assert await alice.read("recorded") == 1
    await asyncio.sleep(90)
    assert await alice.balance() == Balance(5, ["planned"])


@virtual_time
async def test_threads_switch_more_often_only_while_one_works(orbit_node):
    def interval(_):
        return sys.getswitchinterval()

    usual = sys.getswitchinterval()
    assert await hosting(orbit_node, interval).actor(Account, "alice").run("interval") < usual
    assert sys.getswitchinterval() == pytest.approx(usual, abs=2e-6)


@pytest.mark.parametrize("error", [ValueError, StopIteration, SystemExit, asyncio.CancelledError])
@virtual_time
async def test_an_error_undoes_it(orbit_node, error):
    def fail(self):
        self.state.cents = 7
        self.context.later("credit", 5)
        raise error

    alice = hosting(orbit_node, fail).actor(Account, "alice")
    with pytest.raises(InvocationFailed):
        await alice.run("fail")
    await asyncio.sleep(60)
    assert await alice.balance() == Balance()


@virtual_time
async def test_calls_run_one_at_a_time(orbit_node):
    def add(self):
        cents = self.state.cents
        time.sleep(0.002)
        self.state.cents = cents + 1

    alice = hosting(orbit_node, add).actor(Account, "alice")
    await asyncio.gather(*(alice.run("add") for _ in range(20)))
    await orbit_node.restart()
    assert (await alice.balance()).cents == 20


@virtual_time
async def test_readers_run_beside_each_other_and_change_nothing(orbit_node):
    barrier = threading.Barrier(3, timeout=PATIENCE)

    def meet(_):
        return barrier.wait()

    def write(self):
        self.state.cents = 1

    alice = hosting(orbit_node, meet, write).actor(Account, "alice")
    assert sorted(await asyncio.gather(*(alice.read("meet") for _ in range(3)))) == [0, 1, 2]
    with pytest.raises(InvocationFailed, match="read-only"):
        await alice.read("write")
    assert await alice.balance() == Balance()


@pytest.mark.parametrize("way", ["run", "read", "wait"])
@pytest.mark.parametrize("ending", ["time limit", "cancellation"])
@virtual_time
async def test_a_thread_that_outlives_its_call_changes_nothing_and_keeps_the_actor(orbit_node, way, ending):
    gate, refused, tasks = Gate(), [], []

    async def leave_task(_):
        tasks.append(asyncio.create_task(asyncio.sleep(3600)))  # so the state is compared at intervals

    def late(self):
        state, notes = self.state, self.state.notes
        gate.hold()
        state.cents = 100
        notes.append("kept")
        for change in (
            lambda: self.state.notes.append("late"),
            lambda: setattr(self, "state", Balance(1)),
            lambda: self.context.later("credit", 1),
            lambda: asyncio.run(self.other().credit(1)),
            lambda: asyncio.run(self.context.transact(self.other().credit, 1)),
        ):
            try:
                change()
                refused.append(False)
            except CommitRefused:
                refused.append(True)

    async def helper(self):
        await self.run("late")

    alice = hosting(orbit_node, leave_task, late, helper).actor(Account, "alice")
    await alice.credit(3)
    await alice.wait("leave_task")
    hurried = orbit_node.actor(Account, "alice", timeout=0.3 if ending == "time limit" else None)
    call = asyncio.ensure_future(getattr(hurried, way)("helper" if way == "wait" else "late"))
    await gate.reached()
    if ending == "cancellation":
        call.cancel()
    with pytest.raises(TimeoutError if ending == "time limit" else asyncio.CancelledError):
        await call
    with pytest.raises(TimeoutError) as waited:
        await orbit_node.actor(Account, "alice", timeout=0.05).credit(1)
    assert waited.value.executed is Executed.NO
    gate.open()
    assert await alice.balance() == Balance(3)
    assert refused == [True] * 5
    await asyncio.sleep(60)
    await orbit_node.restart()
    assert await alice.balance() == Balance(3)
    assert await orbit_node.actor(Account, "bob").balance() == Balance()


@virtual_time
async def test_a_task_cannot_save_what_a_thread_has_half_done(orbit_node):
    gate, go, tasks = Gate(), asyncio.Event(), []

    async def leave_task(self):
        async def note():
            await go.wait()
            self.state.notes.append("task")

        tasks.append(asyncio.create_task(note()))

    def half(self):
        gate.hold()
        self.state.cents = 1

    alice = hosting(orbit_node, leave_task, half).actor(Account, "alice")
    await alice.wait("leave_task")
    call = asyncio.ensure_future(alice.run("half"))
    await gate.reached()
    go.set()
    with pytest.raises(CommitRefused):
        await tasks[0]
    gate.open()
    await call


@virtual_time
async def test_a_method_that_stops_waiting_for_its_thread_fails(orbit_node):
    gate = Gate()

    def slow(self):
        self.state.cents = 1
        gate.hold()

    async def impatient(self):
        task = asyncio.ensure_future(self.run("slow"))
        await gate.reached()
        task.cancel()
        await asyncio.wait([task])

    alice = hosting(orbit_node, slow, impatient).actor(Account, "alice")
    with pytest.raises(InvocationFailed, match="stopped waiting"):
        await alice.wait("impatient")
    gate.open()
    assert await alice.balance() == Balance()


@virtual_time
async def test_a_task_that_outlives_its_method_may_block_without_keeping_the_actor(orbit_node):
    gate, tasks = Gate(), []

    def slow(self):
        gate.hold()
        return asyncio.run(self.other("alice").credit(1))

    async def leave_task(self):
        self.state.cents = 1
        tasks.append(create_task(self.run("slow")))

    alice = hosting(orbit_node, slow, leave_task).actor(Account, "alice")
    await alice.wait("leave_task")
    await gate.reached()
    assert await alice.credit(1) == 2
    gate.open()
    assert await tasks[0] == 3


@virtual_time
async def test_it_takes_part_in_a_transaction_with_the_calls_of_its_thread(stage):
    def pay(self):
        self.state.cents -= 1
        asyncio.run(self.other().credit(1))

    alice, bob = hosting(stage, pay).actor(Account, "alice"), stage.actor(Account, "bob")

    async def undone():
        await alice.run("pay")
        raise LookupError

    await stage.transact(alice.run, "pay")
    with pytest.raises(LookupError):
        await stage.transact(undone)
    assert [(await one.balance()).cents for one in (alice, bob)] == [-1, 1]


@virtual_time
async def test_a_transaction_may_commit_its_other_calls_while_a_thread_is_late(orbit_node):
    gate = Gate()

    def late(self):
        self.state.cents = 100
        gate.hold()

    alice = hosting(orbit_node, late).actor(Account, "alice")

    async def tolerant():
        await alice.credit(2)
        with pytest.raises(TimeoutError):
            await orbit_node.actor(Account, "alice", timeout=0.1).run("late")

    await orbit_node.transact(tolerant)
    gate.open()
    assert await alice.credit(1) == 3
    await orbit_node.restart()
    assert await alice.balance() == Balance(3)


@virtual_time
async def test_transactions_of_more_threads_than_the_pool_has_all_commit(stage):
    count = 40

    def pay(self):
        async def transfer():
            self.state.cents -= 1
            await self.other((self.context.key.value + 1) % count).credit(2)

        asyncio.run(self.context.transact(transfer))

    async def pay_until_committed(account):  # the method does more than `transact`, so only its caller may repeat it
        while True:
            with suppress(TransactionAborted):
                return await account.run("pay")

    accounts = [hosting(stage, pay).actor(Account, 0), *(stage.actor(Account, key) for key in range(1, count))]
    await asyncio.gather(*map(pay_until_committed, accounts))
    assert [(await account.balance()).cents for account in accounts] == [1] * count


@virtual_time
async def test_a_thread_that_calls_its_own_actor_is_refused_but_may_use_its_methods(orbit_node):
    def circle(self):
        asyncio.run(self.other("alice").credit(1))

    def direct(self):
        return asyncio.run(self.credit(1))

    alice = hosting(orbit_node, circle, direct).actor(Account, "alice")
    with pytest.raises(InvocationFailed, match="wait for itself"):
        await alice.run("circle")
    assert await alice.run("direct") == 1


@virtual_time
async def test_virtual_time_jumps_while_a_thread_waits_and_its_calls_have_its_time_limit(stage):
    def nap(self):
        asyncio.run(self.context.actor(Account, "bob", timeout="1h").nap(100))

    await hosting(stage, nap).actor(Account, "alice", timeout="1h").run("nap")
    began = asyncio.get_running_loop().time()
    with pytest.raises(TimeoutError):
        await stage.actor(Account, "alice", timeout=50).run("nap")
    await stage.actor(Account, "bob").balance()
    await stage.actor(Account, "alice").balance()
    assert asyncio.get_running_loop().time() - began < 60


async def test_the_pool_is_bounded_and_a_call_that_ends_in_its_queue_never_runs():
    gate, entered = Gate(), []

    def hold(self):
        entered.append(self.context.key.value)
        gate.hold()

    node = hosting(OrbitNode(port=0, actor_system=ActorConfig(blocking_threads=1)), hold)
    async with node:
        first = asyncio.ensure_future(node.actor(Account, 1).run("hold"))
        await gate.reached()
        with pytest.raises(TimeoutError):
            await node.actor(Account, 2, timeout=0.05).run("hold")
        assert await node.actor(Account, 2).balance() == Balance()
        gate.open()
        await first
    assert entered == [1]


async def test_a_node_stops_although_a_thread_does_not_end(caplog):
    gate = Gate()

    def hold(_):
        gate.hold()

    node = hosting(OrbitNode(port=0, actor_system=ActorConfig(deactivation_timeout=0.05)), hold)
    async with node:
        call = asyncio.ensure_future(node.actor(Account, "alice").run("hold"))
        await gate.reached()
    assert "shutting down" in str(*await asyncio.gather(call, return_exceptions=True))
    assert "the thread of Account:alice.run does not end" in caplog.text
    gate.open()


@virtual_time
async def test_hooks_and_actors_without_a_state_may_block(orbit_node):
    @orbit_node.register
    @actor("Plain")
    class Plain:
        @blocking
        def on_activate(self):
            self.thread = threading.get_ident()

        @blocking
        def thread_of_hook(self) -> int:
            return self.thread

        def unmarked(self): ...

    assert await orbit_node.actor(Plain).thread_of_hook() != threading.get_ident()
    with pytest.raises(InvocationFailed, match="no such method"):
        await orbit_node.actor("Plain").invoke("unmarked")


def test_the_threads_end_with_their_nodes(stage):
    before = set(threading.enumerate())
    stage.play(hosting(stage).actor(Account, "alice").credit(1))
    for thread in set(threading.enumerate()) - before:
        thread.join(PATIENCE)
        assert not thread.is_alive()


async def test_an_instance_that_no_node_hosts_can_be_tested_directly():
    account = Account({})
    account.state = Balance()
    assert await account.credit(cents=2) == 2


def test_only_a_plain_function_can_be_marked():
    async def waits(): ...

    def yields():
        yield

    for function in (waits, yields, staticmethod(len)):
        with pytest.raises(ConfigurationError, match="plain `def`"):
            blocking(function)
