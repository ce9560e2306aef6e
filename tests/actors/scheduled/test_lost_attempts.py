"""A crash of a scheduled method's node neither doubles its changes nor drops the rest of the method."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from datetime import timedelta

import pytest

from orbit_lite import ActorContext, InvocationFailed, Jobs, Queue, actor, due_time, read_only, retryable
from orbit_lite.actors.store.journal import Journal
from orbit_lite.model.stops import NO_STOP, STOPPED, Stop
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

HOUR = 3600
#: The calls of `book` that have run, also those that were not saved.
booked = []


@dataclass
class Statement:
    lines: list[int] = field(default_factory=list)


@actor("Account")
class Account:
    state: Statement

    async def book(self, cents: int, seconds: float = 0) -> None:
        await asyncio.sleep(seconds)
        self.state.lines.append(cents)
        booked.append(cents)

    @read_only
    async def lines(self) -> list[int]:
        return self.state.lines

    async def due(self) -> str:
        return str(due_time())


@actor("Service")
class Service:
    """Has no state that could be saved with its transactions."""

    context: ActorContext

    async def transact_first(self) -> None:
        await self.context.transact(self.context.actor(Account, "a").book, 1)
        await asyncio.sleep(5)
        await self.context.actor(Account, "a").book(2)

    async def abort_first(self) -> None:
        """Fail in a transaction, unless the account has a line."""
        account = self.context.actor(Account, "a")

        async def book() -> None:
            if not await account.lines():
                raise LookupError("the account is empty")
            await account.book(1)

        await self.context.transact(book)

    async def call_first(self) -> None:
        await self.context.actor(Account, "a").book(2)
        await asyncio.sleep(5)
        await self.transact_first()

    async def transact_with_id(self) -> None:
        await self.context.transact(self.context.actor(Account, "a").book, 1, id=1)
        await asyncio.sleep(5)
        await self.context.transact(self.context.actor(Account, "a").book, 2, id=2)


@actor("Cashier")
class Cashier:
    state: Statement
    context: ActorContext

    def __init__(self, times: list) -> None:
        self.times = times

    async def plan(self, method: str, every: str = "") -> None:
        kind, _, method = method.rpartition(".")
        to = self.context.actor(kind, "a") if kind else None
        self.context.later(method, every=every, at=self.context.now() + timedelta(seconds=0.1), to=to)

    async def states(self) -> list[str]:
        calls = await self.context.recorded()
        return [("waits" if call.at else "parked") if STOPPED in call.problem else call.problem for call in calls]

    def _account(self):
        return self.context.actor(Account, self.context.key)

    async def call(self) -> None:
        await self._account().book(1)
        await asyncio.sleep(5)
        await self._account().book(2)

    async def call_later(self) -> None:
        self.times.append("begun")
        await asyncio.sleep(1)
        await self.call()

    async def read(self) -> None:
        await self._account().lines()
        await asyncio.sleep(5)
        await self._account().book(2)

    async def transact_first(self) -> None:
        await self.context.transact(self._account().book, 1)
        await asyncio.sleep(5)
        await self._account().book(2)

    async def transact_slowly(self) -> None:
        await self.context.transact(self._account().book, 1, 5)
        await self._account().book(2)

    async def only_transact(self) -> None:
        await self.context.transact(self.context.actor(Account, "a").book, 1)

    @retryable
    async def transact_with_ids(self) -> None:
        for cents in 1, 2:
            await self.context.transact(self._account().book, cents, id=cents)
            await asyncio.sleep(5)

    async def delegate(self) -> None:
        await self.context.actor(Cashier, "desk").book_and_fail()

    async def book_and_fail(self) -> None:
        await self.context.actor(Account, "a").book(1)
        await asyncio.sleep(5)
        self.times.append("failed")
        raise ConnectionError("the mail server is down")

    async def note_time(self) -> None:
        self.times.append(due_time())
        await asyncio.sleep(5)
        if len(self.times) < 3:
            raise ConnectionError("the mail server is down")


def cluster_of(nodes, times=()):
    cluster = MemoryCluster(nodes, actors=[Account, Service])
    cluster.register(Cashier, times=times)
    return cluster


@pytest.fixture
def times():
    return []


@pytest.fixture
def cluster(times):
    return cluster_of(1, times)


async def crash(cluster, method, *, every="", downtime=0):
    await cluster.actor(Cashier, "a").plan(method, every)
    await asyncio.sleep(2)
    cluster.kill("n1")
    await asyncio.sleep(downtime)
    cluster.restart("n1")
    await asyncio.sleep(60)
    return await outcome(cluster, "a")


async def outcome(cluster, key):
    return await cluster.actor(Account, key).lines(), await cluster.actor(Cashier, key).states()


@pytest.mark.parametrize(
    ("method", "downtime", "expected"),
    [
        ("call", 0, ([1, 2], [])),
        ("call", HOUR, ([1], ["parked"])),
        ("read", HOUR, ([2], [])),
        ("transact_first", 0, ([1], ["parked"])),
        ("transact_first", HOUR, ([1], ["parked"])),
        ("transact_slowly", 0, ([1, 2], [])),
        ("transact_with_ids", HOUR, ([1, 2], [])),
        ("Service.transact_first", 0, ([1], ["parked"])),
        ("Service.call_first", 0, ([2, 1, 2], [])),
        ("Service.transact_with_id", 0, ([1, 2], [])),
    ],
)
@virtual_time
async def test_a_method_runs_again_unless_that_could_repeat_a_change(cluster, method, downtime, expected):
    assert await crash(cluster, method, downtime=downtime) == expected


@pytest.mark.parametrize("arrival", ["before the next attempt", "before its call", "after its call"])
@virtual_time
async def test_the_late_writes_of_a_cut_off_attempt_leave_the_next_attempts_stop(cluster, times, monkeypatch, arrival):
    """A node is cut off while it saves its provisional stop. Once it is back, it takes that stop back."""
    update = Journal.update
    late = []
    journals = []

    async def hold_first_stop(journal, change):
        if change.made_calls and not late:
            late.append(change)
            if arrival == "before the next attempt":
                await update(journal, change)
            await asyncio.Event().wait()
        await update(journal, change)

    start = Journal.__init__
    monkeypatch.setattr(
        Journal, "__init__", lambda self, *args, **more: journals.append(self) or start(self, *args, **more)
    )
    monkeypatch.setattr(Journal, "update", hold_first_stop)
    await cluster.actor(Cashier, "a").plan("call_later")
    await asyncio.sleep(2)
    cluster.kill("n1")
    cluster.restart("n1")
    await until(lambda: len(times) >= 2, every=0.1, within=None)
    [stale] = late
    if arrival == "before its call":
        await update(journals[-1], stale)
    await asyncio.sleep(2)
    assert await cluster.actor(Account, "a").lines() == [1]
    if arrival == "after its call":
        await update(journals[-1], stale)
    await journals[-1].save_stop(stale.number, stale.due_ms, NO_STOP, replaces=Stop.read(stale.made_calls))

    cluster.kill("n1")
    await asyncio.sleep(HOUR)
    cluster.restart("n1")
    await asyncio.sleep(60)
    assert await outcome(cluster, "a") == ([1], ["parked"])


@virtual_time
async def test_a_stateless_method_that_runs_again_is_parked_by_a_crash_after_its_transaction(cluster):
    await cluster.actor(Cashier, "a").plan("Service.call_first")
    await asyncio.sleep(2)
    cluster.restart("n1")
    while await cluster.actor(Account, "a").lines() != [2, 1]:  # noqa: ASYNC110  # the node has another loop
        await asyncio.sleep(1)
    cluster.restart("n1")
    await asyncio.sleep(60)
    assert await outcome(cluster, "a") == ([2, 1], ["parked"])


@virtual_time
async def test_a_stateless_method_whose_transaction_has_aborted_is_retried(cluster):
    await cluster.actor(Cashier, "a").plan("Service.abort_first")
    await asyncio.sleep(10)
    await cluster.actor(Account, "a").book(2)
    await asyncio.sleep(60)
    assert await outcome(cluster, "a") == ([2, 1], [])


@pytest.mark.parametrize("delay", [step * 0.0005 for step in range(16)])
@virtual_time
async def test_a_method_that_only_transacts_is_never_parked(cluster, delay):
    """The crash comes before the commit, between that and the method's end, or after both."""
    booked.clear()
    await cluster.actor(Cashier, "a").plan("only_transact")
    await until(lambda: booked, every=0.0005)  # the node has another loop
    await asyncio.sleep(delay)
    cluster.restart("n1")
    await asyncio.sleep(60)
    assert await outcome(cluster, "a") == ([1], [])


@pytest.mark.slow
@pytest.mark.parametrize("delay", [step * 0.0005 for step in range(16)])
@virtual_time
async def test_a_callees_saved_failure_parks_the_call_even_if_a_crash_has_lost_its_stop(cluster, times, delay):
    """The second crash comes before the failure is saved, between that and its stop, or after both."""
    await cluster.actor(Cashier, "a").plan("delegate")
    await asyncio.sleep(2)
    cluster.restart("n1")
    await until(lambda: times, every=0.0005)  # the node has another loop
    await asyncio.sleep(delay)
    cluster.restart("n1")
    await asyncio.sleep(60)
    assert await outcome(cluster, "a") == ([1], ["parked"])


@pytest.mark.slow
@virtual_time
async def test_a_repeating_call_that_is_cut_off_after_its_transaction_waits_for_its_next_time(cluster):
    assert await crash(cluster, "transact_first", every="10m") == ([1], ["waits"])
    await asyncio.sleep(600)
    assert await outcome(cluster, "a") == ([1, 1, 2], [""])


@pytest.fixture
def three():
    return cluster_of(3)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["n1", "n2"])
@virtual_time
async def test_the_calls_count_once_whichever_node_crashes(three, victim):
    keys = [f"k{number}" for number in range(6)]
    for key in keys:
        await three.actor(Cashier, key).plan("call")
    await asyncio.sleep(2)
    three.restart(victim)
    await asyncio.sleep(60)
    assert [await outcome(three, key) for key in keys] == [([1, 2], [])] * len(keys)


@pytest.mark.slow
@virtual_time
async def test_a_scheduled_calls_due_time_outlasts_a_crash_and_a_retry(cluster, times):
    assert await crash(cluster, "note_time", every="10m") == ([], [""])
    await asyncio.sleep(600)
    assert [time - times[0] for time in times] == [timedelta(0)] * 3 + [timedelta(minutes=10)]


@pytest.fixture
def node():
    return MemoryNode(actors=[Account])


@pytest.mark.parametrize(("queue", "after"), [(None, None), (None, 20), (Queue("mail", concurrency=1), None)])
@virtual_time
async def test_a_jobs_due_time_outlasts_a_crash_and_a_retry(node, queue, after):
    jobs, times = Jobs("shop"), Counter()

    @jobs.job(retries=1, queue=queue)
    async def settle() -> None:
        times[due_time()] += 1
        await asyncio.sleep(600)
        if times.total() < 3:
            raise ConnectionError("the mail server is down")

    node.register(jobs)
    run = await settle.using(after=after).launch()
    await asyncio.sleep(100)
    await node.restart()
    await run.result()
    assert list(times.values()) == [3]


@virtual_time
async def test_other_code_has_no_due_time(node):
    jobs = Jobs("shop")

    @jobs.job
    async def ask() -> None:
        with pytest.raises(InvocationFailed, match="works only in a scheduled method"):
            await node.actor(Account, "a").due()

    node.register(jobs)
    await ask.run()
    with pytest.raises(TypeError, match="works only in a scheduled method"):
        due_time()
