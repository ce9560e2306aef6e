"""State changes in a turn, and nobody sees what is not saved: whatever tasks a method starts."""

import asyncio
import copy
import dataclasses
import json
import time
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

import pytest

from orbit_lite import ActorContext, InvocationFailed, TransactionAborted, actor, read_only
from orbit_lite._base.background import create_task
from orbit_lite.actors.turns.frozen import freeze, thaw
from orbit_lite.errors import CommitRefused
from orbit_lite.model.messages import PREPARE
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time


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

    async def run(self, name: str):
        return await self._scripts[name](self)

    @read_only
    async def read(self, name: str):
        return await self._scripts[name](self)

    async def each(self, name: str) -> AsyncIterator[int]:
        async for value in self._scripts[name](self):
            yield value

    @read_only
    async def read_each(self) -> AsyncIterator[int]:
        self.state.cents += 1
        yield self.state.cents

    async def add(self, cents: int) -> int:
        if self.context.key.value == "closed":
            raise InvocationFailed.because("the account is closed")
        self.state.cents += cents
        return self.state.cents

    async def put(self, state: Balance) -> None:
        self.state = state

    @read_only
    async def get(self) -> Balance:
        return self.state

    async def _pay(self, target, cents):
        async def both():
            self.state.cents -= cents
            await asyncio.sleep(1)
            await self.context.actor(Account, target).add(cents)

        await self.context.transact(both)


class Bank(MemoryNode):
    def __init__(self):
        super().__init__()
        self.scripts = {}
        self.register(Account, scripts=self.scripts)
        self.alice = self.actor(Account, "alice")

    def name(self, script):
        self.scripts[name := str(len(self.scripts))] = script
        return name

    def run(self, script, key="alice"):
        return self.actor(Account, key).run(self.name(script))

    async def leave(self, work, after=1):
        """Let a method start a task that does the work later, and return the task."""
        tasks = []

        async def later(me):
            await asyncio.sleep(after)
            return await work(me)

        async def start(me):
            tasks.append(asyncio.create_task(later(me)))

        await self.run(start)
        return tasks[0]

    def saved(self, key="alice"):
        record = self._machine.ask(lambda state: state.record(f"Account:s:{key}"))
        return json.loads(record[2])["cents"] if record and record[2] else 0

    async def cents(self, *keys):
        await self.restart()
        return [(await self.actor(Account, key).get()).cents for key in keys]


@pytest.fixture
def bank():
    return Bank()


async def add_ten(me):
    me.state.cents += 10


async def fail(me):
    me.state.cents += 1000
    await asyncio.sleep(2)
    raise InvocationFailed.because("no")


# ---------------------------------------------------------------- transactions in the tasks of a method


@virtual_time
async def test_transactions_in_tasks_include_the_actors_state_one_after_another(bank):
    async def pay_all(me):
        me.context.later("add", 1000, after=60)
        told = await asyncio.gather(*(me._pay(key, 10) for key in ("closed", "bob", "closed")), return_exceptions=True)
        return [error is None for error in told]

    assert await bank.run(pay_all) == [False, True, False]
    await asyncio.sleep(61)
    assert await bank.cents("alice", "bob") == [990, 10]


@virtual_time
async def test_the_timeout_of_a_tasks_transaction_begins_with_its_turn(bank):
    async def many(me):
        return await asyncio.gather(*(me.context.transact(asyncio.sleep, 1, n, timeout=3) for n in range(10)))

    assert await bank.run(many) == list(range(10))


@virtual_time
async def test_a_method_that_fails_aborts_the_transactions_of_its_tasks(bank):
    async def pay_all(me):
        await asyncio.gather(me._pay("closed", 10), me._pay("bob", 10), me._pay("carol", 10))

    with pytest.raises(InvocationFailed, match="closed"):
        await bank.run(pay_all)
    await asyncio.sleep(60)
    assert await bank.cents("alice", "bob", "carol") == [0, 0, 0]


@virtual_time
async def test_a_method_that_returns_waits_for_the_transaction_that_has_its_state(bank):
    tasks = []

    async def forget(me):
        tasks.append(asyncio.create_task(me._pay("closed", 10)))
        await asyncio.sleep(0.5)

    await bank.run(forget)
    await asyncio.gather(*tasks, return_exceptions=True)
    assert await bank.cents("alice") == [0]


@virtual_time
async def test_a_forgotten_transaction_may_call_its_own_actor(bank):
    tasks = []

    async def forget(me):
        tasks.append(asyncio.create_task(me.context.transact(bank.alice.add, 5)))
        await asyncio.sleep(0.5)

    await bank.run(forget)
    assert await tasks[0] == 5


@pytest.mark.parametrize("group", [False, True])
@virtual_time
async def test_methods_whose_tasks_pay_each_other_do_not_run_again(bank, group):
    def paying(target, cents):
        async def pay(me):
            if not group:
                await asyncio.gather(me._pay(target, cents))
                return
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(me._pay(target, cents))

        return pay

    errors = await asyncio.gather(
        bank.run(paying("bob", 10)), bank.run(paying("alice", 1), "bob"), return_exceptions=True
    )
    [error] = filter(None, errors)
    assert isinstance(error, TransactionAborted)
    assert await bank.cents("alice", "bob") == ([-10, 10] if errors[1] else [1, -1])


@pytest.mark.parametrize(("target", "saved"), [("bob", [-9, 10]), ("closed", [0, 0])])
@virtual_time
async def test_a_change_beside_a_transaction_is_saved_or_fails_the_method(bank, target, saved):
    async def count(me):
        await asyncio.sleep(0.5)
        me.state.cents += 1

    async def both(me):
        await asyncio.gather(me._pay(target, 10), count(me), return_exceptions=True)

    (error,) = await asyncio.gather(bank.run(both), return_exceptions=True)
    assert ("await the transaction first" in str(error)) is (target == "closed")
    assert await bank.cents("alice", "bob") == saved


@virtual_time
async def test_a_task_of_a_transaction_that_was_rolled_back_cannot_change_the_state(bank):
    async def late(me):
        await asyncio.sleep(1)
        await add_ten(me)

    async def method(me):
        async def function():
            await asyncio.gather(late(me), me.context.actor(Account, "closed").add(-10))

        with suppress(InvocationFailed):
            await me.context.transact(function)
        await asyncio.sleep(2)

    await bank.run(method)
    assert await bank.cents("alice") == [0]


@virtual_time
async def test_a_method_whose_transaction_has_lost_its_lock_saves_nothing(bank):
    async def method(me):
        async def function():
            await add_ten(me)
            await me.context.outcome("order")

        with suppress(TransactionAborted):
            await me.context.transact(function, id="order")
        await fail(me)

    with pytest.raises(InvocationFailed):
        await bank.run(method)
    assert await bank.alice.add(1) == 1


@virtual_time
async def test_a_method_cannot_commit_what_was_reported_as_not_committed(bank):
    async def method(me):
        async def function():
            await add_ten(me)
            await asyncio.sleep(2)

        await me.context.transact(function, id="order")

    running = asyncio.ensure_future(bank.run(method))
    await asyncio.sleep(1)
    assert not (await bank.outcome("order")).is_committed
    with pytest.raises(TransactionAborted, match="`outcome` has answered"):
        await running
    assert await bank.cents("alice") == [0]


@actor("Purse")
class Purse:
    state: Balance
    context: ActorContext

    async def fill(self) -> None:
        await self.context.transact(asyncio.sleep, 2, id="order")


@virtual_time
async def test_a_method_that_runs_again_cannot_commit_what_was_reported_as_not_committed():
    async with MemoryNode(actors=[Purse]) as node:
        running = asyncio.ensure_future(node.actor(Purse, "alice").fill())
        await asyncio.sleep(1)
        assert not (await node.outcome("order")).is_committed
        with pytest.raises(InvocationFailed, match="TransactionAborted"):
            await running


def test_a_method_shows_nothing_of_a_cancelled_transaction_whose_commit_is_refused():
    denials = []

    async def method(me):
        async def function():
            await add_ten(me)
            denials.append(asyncio.create_task(me.context.outcome("order")))
            await asyncio.sleep(1e-6)  # its entry now precedes the commit, and is not applied yet
            asyncio.current_task().cancel()

        with suppress(asyncio.CancelledError):
            await me.context.transact(function, id="order")
        return me.state.cents

    async def call():
        with pytest.raises(InvocationFailed, match="await the transaction first"):
            await cluster.actor(Account, "alice").run("method")
        return await cluster.actor(Account, "alice").add(1)

    cluster = MemoryCluster()
    cluster.register(Account, scripts={"method": method})
    assert cluster.play(call()) == 1
    assert not denials[0].result().is_committed


@virtual_time
async def test_the_tasks_of_a_method_leave_its_transaction_while_its_reply_waits_for_an_earlier_commit(bank):
    tasks = []

    async def method(me):
        tasks.append(create_task(me.context.actor(Account, "bob").add(10)))

    async def function():
        await bank.run(method)
        await asyncio.sleep(1)
        raise KeyError

    await bank.alice.get()
    await asyncio.gather(bank.alice.add(1), bank.transact(function), return_exceptions=True)
    await tasks[0]
    assert await bank.cents("alice", "bob") == [1, 10]


@virtual_time
async def test_a_tasks_transaction_is_retried_although_an_ordinary_call_waits_for_its_actor(bank):
    async def older():
        await bank.actor(Account, "carol").add(1)
        await asyncio.sleep(2)
        await bank.actor(Account, "bob").add(1)

    async def younger():
        await bank.actor(Account, "bob").add(10)
        await bank.actor(Account, "carol").add(10)

    async def batch(me):
        await asyncio.sleep(1)
        time.sleep(0.002)  # noqa: ASYNC251  # the age of a transaction is in real milliseconds
        return [repr(told) for told in await asyncio.gather(me.context.transact(younger), return_exceptions=True)]

    assert await asyncio.gather(bank.transact(older), bank.run(batch), bank.alice.add(0)) == [None, ["None"], 0]
    assert await bank.cents("bob", "carol") == [11, 11]


@virtual_time
async def test_a_transaction_that_runs_out_of_time_does_not_make_its_method_run_again(bank):
    runs = []

    async def method(me):
        runs.append(1)
        await me.context.transact(asyncio.sleep, 5, timeout=1)

    with pytest.raises(TransactionAborted, match="did not commit in 1 s"):
        await bank.run(method)
    assert runs == [1]


@virtual_time
async def test_a_scheduled_call_that_raises_after_its_transaction_is_not_made_again(bank, caplog):
    async def bill(me):
        await me._pay("shop", 10)
        raise InvocationFailed.because("no receipt")

    async def subscribe(me):
        me.context.later("run", bank.name(bill))

    await bank.run(subscribe)
    await asyncio.sleep(86_400)
    assert await bank.cents("alice", "shop") == [-10, 10]
    assert "no receipt" in caplog.text


@actor("Billing")
class Billing:
    context: ActorContext

    async def bill(self) -> None:
        await self.context.transact(self.context.actor(Account, "shop").add, 10)
        raise InvocationFailed.because("no receipt")


@virtual_time
async def test_nor_is_it_made_again_if_its_receiver_has_no_state(bank):
    async def subscribe(me):
        me.context.later("bill", to=me.context.actor(Billing))

    bank.register(Billing)
    await bank.run(subscribe)
    await asyncio.sleep(86_400)
    assert await bank.cents("shop") == [10]


# ---------------------------------------------------------------- transactions in hooks


@actor("Hooked")
class Hooked(Account):
    async def on_activate(self):
        await self._hook("on_activate")

    async def on_deactivate(self):
        await self._hook("on_deactivate")

    async def _hook(self, name):
        if (script := self._scripts.pop(name, None)) is not None:
            await script(self)


async def after_hook(bank, hook, script):
    """Let the hook run the script once. Return what its actor and bob have saved."""
    bank.register(Hooked, scripts={hook: script})
    hooked = bank.actor(Hooked, "shop")
    with suppress(InvocationFailed):
        await hooked.get()
    (bob,) = await bank.cents("bob")
    return (await hooked.get()).cents, bob


@pytest.mark.parametrize("hook", ["on_activate", "on_deactivate"])
@virtual_time
async def test_the_transactions_of_a_hook_include_the_actors_state(bank, hook):
    async def pay(me):
        await me._pay("bob", 1)
        await asyncio.gather(me._pay("closed", 100), me._pay("bob", 10), return_exceptions=True)
        raise InvocationFailed.because("no")

    assert await after_hook(bank, hook, pay) == (-11, 11)


@pytest.mark.parametrize("hook", ["on_activate", "on_deactivate"])
@virtual_time
async def test_a_hook_that_fails_while_its_transaction_commits_leaves_no_lock(bank, hook, caplog):
    async def pay(me):
        async def both():
            me.state.cents -= 1
            await bank.actor(Account, "bob").add(1)
            failed.set()

        failed = asyncio.Event()
        tasks.append(asyncio.create_task(me.context.transact(both)))
        await failed.wait()
        raise InvocationFailed.because("no")

    tasks = []
    assert await after_hook(bank, hook, pay) == (-1, 1)
    await tasks[0]
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@virtual_time
async def test_an_older_transaction_waits_for_that_of_the_activation(bank):
    async def pay(me):
        await asyncio.to_thread(time.sleep, 0.002)  # the age of a transaction is in real milliseconds
        await me._pay("bob", 1)

    bank.register(Hooked, scripts={"on_activate": pay})
    assert await bank.transact(bank.actor(Hooked, "shop").add, 0) == -1


# ---------------------------------------------------------------- streams and read-only methods


@virtual_time
async def test_each_value_of_a_stream_is_saved_before_it_leaves(bank):
    async def tickets(me):
        for _ in range(3):
            me.state.cents += 1
            yield me.state.cents
        await fail(me)

    seen = []
    with pytest.raises(InvocationFailed):  # noqa: PT012
        async for number in bank.alice.each(bank.name(tickets)):
            seen.append((number, bank.saved() >= number))  # noqa: PERF401
    assert seen == [(1, True), (2, True), (3, True)]
    async with aclosing(bank.alice.each(bank.name(tickets))) as numbers:
        assert await anext(numbers) == 4
    assert (await bank.cents("alice"))[0] >= 4


@virtual_time
async def test_a_stream_may_delete_the_state_before_its_last_value(bank):
    async def close(me):
        cents = me.state.cents
        del me.state
        yield cents

    await bank.alice.add(5)
    assert [cents async for cents in bank.alice.each(bank.name(close))] == [5]
    assert await bank.cents("alice") == [0]


@virtual_time
async def test_no_kind_of_read_only_method_saves_anything(bank):
    async def schedule(me):
        me.context.later("add", 1)

    async def stream():
        return [value async for value in bank.alice.read_each()]

    reads = [bank.name(script) for script in (add_ten, schedule, lambda me: me._pay("bob", 10))]
    prepare = bank.actor("Account", "alice").invoke(PREPARE, "outside", [["read", [reads[0]]]])
    for work in (stream(), *map(bank.alice.read, reads), bank.transact(bank.alice.read, reads[0]), prepare):
        with pytest.raises(InvocationFailed, match="read-only"):
            await work
    await asyncio.sleep(60)
    assert await bank.cents("alice", "bob") == [0, 0]


# ---------------------------------------------------------------- tasks that outlive their method


@virtual_time
async def test_what_a_task_changes_or_schedules_is_committed_soon(bank):
    async def work(me):
        me.state.cents += 10
        me.context.later("add", 1, after=60)

    await (await bank.leave(work))
    await asyncio.sleep(0.01)
    assert bank.saved() == 10
    await asyncio.sleep(61)
    assert bank.saved() == 11


@virtual_time
async def test_a_change_by_a_kept_reference_is_committed_soon_and_blamed_on_no_call(bank):
    async def start(me):
        for delay in (1, 2, 3):
            asyncio.get_running_loop().call_later(delay, me.state.notes.append, "x")
        asyncio.get_running_loop().call_later(9, setattr, me.state, "cents", 7)

    async def refuse(_):
        raise InvocationFailed.because("no")

    await bank.run(start)
    await asyncio.sleep(1.001)
    assert (await bank.alice.get()).notes == ["x"]
    await asyncio.sleep(1)
    with pytest.raises(InvocationFailed):
        await bank.run(refuse)
    await asyncio.sleep(10)
    assert bank.saved() == 7
    assert (await bank.alice.get()).notes == ["x"] * 3


@virtual_time
async def test_a_change_to_a_state_that_a_rollback_has_replaced_is_logged(bank, caplog):
    async def start(me):
        asyncio.get_running_loop().call_later(5, me.state.notes.append, "x")

    await bank.run(start)
    with pytest.raises(InvocationFailed):
        await bank.run(fail)
    await asyncio.sleep(10)
    assert "so the change is lost" in caplog.text


@virtual_time
async def test_a_task_may_change_the_state_while_a_call_waits_that_has_changed_nothing(bank):
    async def wait(me):
        await asyncio.sleep(2)
        return me.state.cents

    async def wait_and_fail(me):
        await wait(me)
        await fail(me)

    task = await bank.leave(add_ten)
    assert await bank.alice.read(bank.name(wait)) == 10
    await task
    task = await bank.leave(add_ten)
    with pytest.raises(InvocationFailed):
        await bank.run(wait_and_fail)
    await task
    assert await bank.cents("alice") == [20]


@pytest.mark.parametrize("obstacle", ["call", "transaction", "deactivation", "own transaction"])
@virtual_time
async def test_a_task_that_cannot_save_reads_the_saved_state_and_is_refused_at_its_change(bank, obstacle):
    async def changes(me):
        assert me.state == Balance(5)
        for change in (
            lambda: setattr(me.state, "cents", 1),
            lambda: me.state.notes.append("x"),
            lambda: setattr(me, "state", Balance(1)),
            lambda: delattr(me, "state"),
            lambda: me.context.later("add", 1),
        ):
            with pytest.raises(CommitRefused, match="cannot change the actor now"):
                change()

    async def hold():
        await bank.alice.add(1000)
        await asyncio.sleep(2)
        raise InvocationFailed.because("no")

    await bank.alice.add(5)
    is_own = obstacle == "own transaction"
    task = await bank.leave((lambda me: me.context.transact(changes, me)) if is_own else changes)
    with suppress(InvocationFailed):
        if obstacle == "call":
            await bank.run(fail)
        elif obstacle == "transaction":
            await bank.transact(hold)
        elif obstacle == "deactivation":
            await bank.restart()
    await task
    assert await bank.cents("alice") == [5]


@virtual_time
async def test_a_refusal_is_logged_since_nobody_may_await_the_task(bank, caplog):
    task = await bank.leave(add_ten)
    with suppress(InvocationFailed):
        await bank.run(fail)
    assert isinstance(task.exception(), CommitRefused)
    assert "a task of Account:alice.run" in caplog.text


@pytest.mark.parametrize("whole", [True, False])
@virtual_time
async def test_a_task_may_send_and_later_save_what_it_has_read_of_the_saved_state(bank, whole):
    async def note(me):
        me.state.notes.append("x")

    async def work(me):
        seen = me.state
        await me.context.actor(Account, "bob").put(seen)
        await asyncio.sleep(5)
        if whole:
            me.state = seen
        else:
            me.state = Balance(0, seen.notes)

    await bank.run(note)
    task = await bank.leave(work)
    with suppress(InvocationFailed):
        await bank.run(fail)
    await bank.run(note)
    await task
    await bank.run(note)
    assert await bank.actor(Account, "bob").get() == Balance(0, ["x"])
    assert await bank.alice.get() == Balance(0, ["x", "x"])


@actor("Facade")
class Facade:
    state: Balance

    def __init__(self):
        self.state = Balance(7)

    def __getattr__(self, name):
        return getattr(self.state, name)

    async def get(self) -> int:
        return self.cents


@virtual_time
async def test_a_class_may_look_up_its_missing_attributes_in_its_state(bank):
    bank.register(Facade)
    assert [await bank.actor(Facade, key).get() for key in "ab"] == [7, 7]


@virtual_time
async def test_the_tasks_of_a_method_that_raised_change_nothing(bank):
    tasks = []

    async def after(work):
        await asyncio.sleep(5)
        await work()

    async def method(me):
        tasks.extend(asyncio.create_task(after(work)) for work in (lambda: add_ten(me), lambda: me._pay("bob", 1)))
        await fail(me)

    with pytest.raises(InvocationFailed):
        await bank.run(method)
    errors = await asyncio.gather(*tasks, return_exceptions=True)
    assert list(map(type, errors)) == [CommitRefused, TransactionAborted]
    assert await bank.cents("alice", "bob") == [0, 0]


@virtual_time
async def test_a_tasks_call_leaves_once_its_change_is_saved(bank):
    async def look(_):
        return bank.saved()

    async def work(me):
        me.state.cents += 10
        return await bank.run(look, "bob")

    await bank.actor(Account, "bob").get()
    assert await (await bank.leave(work)) == 10


@virtual_time
async def test_a_tasks_change_that_cannot_be_saved_is_undone_and_logged(bank, caplog):
    async def spoil(me):
        me.state.cents = object()

    await (await bank.leave(spoil))
    assert await bank.alice.get() == Balance()
    assert "made a change that is undone" in caplog.text


async def test_a_thread_without_the_context_works_for_the_running_method(bank):
    async def compute(me):
        me.state.cents += 1
        await asyncio.get_running_loop().run_in_executor(None, lambda: me.state.notes.append("x"))

    async with bank:
        await bank.run(compute)
        assert await bank.alice.get() == Balance(1, ["x"])
    unhosted = Account({})
    assert not hasattr(unhosted, "state")
    unhosted.state = Balance(3)
    assert (await unhosted.get(), vars(unhosted)["state"]) == (Balance(3), Balance(3))


# ---------------------------------------------------------------- frozen copies, and loops of calls


@dataclass(slots=True)
class Shelf:
    rows: tuple[Balance, ...]
    by_name: dict[str, list[int]]
    counts: Counter
    groups: defaultdict
    recent: deque
    tags: set[str]


def shelf():
    return Shelf((Balance(1),), {"a": [1]}, Counter("aa"), defaultdict(list), deque([1], 2), {"x"})


@pytest.mark.parametrize(
    "change",
    [
        lambda it: setattr(it, "tags", set()),
        lambda it: setattr(it.rows[0], "cents", 2),
        lambda it: it.rows[0].notes.sort(),
        lambda it: it.by_name["a"].append(2),
        lambda it: it.by_name.pop("a"),
        lambda it: it.counts.update("b"),
        lambda it: it.groups["new"].append(1),
        lambda it: it.recent.appendleft(1),
        lambda it: it.tags.discard("x"),
    ],
)
def test_a_frozen_copy_reads_like_the_state_and_only_its_copies_change(change):
    frozen = freeze(shelf())
    with pytest.raises(CommitRefused):
        change(frozen)
    assert frozen == shelf() == frozen
    assert (frozen.recent.maxlen, frozen.counts["b"], json.dumps(frozen.by_name)) == (2, 0, '{"a": [1]}')
    assert dataclasses.asdict(frozen.rows[0]) == {"cents": 1, "notes": []}
    assert dataclasses.replace(frozen.rows[0], cents=2) == Balance(2)
    change(expected := shelf())
    holder = dataclasses.replace(frozen, rows=(*frozen.rows,), by_name={**frozen.by_name})
    assert thaw([holder])[0] is holder
    for thawed in (copy.deepcopy(frozen), holder):
        change(thawed)
        assert thawed == expected


@pytest.mark.parametrize("kind", ["reads", "errors", "transaction"])
@virtual_time
async def test_a_loop_of_local_calls_lets_other_tasks_run(bank, kind):
    async def loop():
        other = asyncio.create_task(asyncio.sleep(0))
        for _ in range(2000):
            with suppress(InvocationFailed):
                await (bank.actor(Account, "closed").add(1) if kind == "errors" else bank.alice.get())
            if other.done():
                return True
        return False

    await asyncio.gather(bank.alice.get(), bank.actor(Account, "closed").get())
    assert await (bank.transact(loop) if kind == "transaction" else loop())
