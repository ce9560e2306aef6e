"""A run that waits on a living node costs nothing, and a run that is lost still goes on soon."""

import asyncio
import itertools
from collections import Counter

import pytest

from orbit_lite import Executed, OverloadedError, actor, workflow
from orbit_lite.actors.backlog import waits
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.workflows.activation import recoveries
from orbit_lite.actors.workflows.control.actor_runs import runs_in
from orbit_lite.actors.workflows.control.operations import Operations
from orbit_lite.model.records import RUNNING_RUN_DUES
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.counter import Count
from tests.helpers.waiting import now

#: By order, when its step has last begun.
begun = {}
counts = Counter()


async def work(number: int) -> None:
    begun[number] = now()
    counts["steps"] += 1
    await asyncio.sleep(10_000)


async def fail_once(number: int) -> None:
    counts["attempts", number] += 1
    if counts["attempts", number] == 1:
        raise ConnectionError


@actor("Stock")
class Stock:
    state: Count

    async def take(self) -> None:
        await asyncio.sleep(5)
        self.state.value += 1


@actor("Order")
class Order:
    @workflow
    async def work(self, number: int) -> None:
        await self.context.step("work", work, number)

    @workflow
    async def buy(self, _: int) -> None:
        await self.context.step("take", self.context.actor(Stock, 0).take)

    @workflow
    async def fetch(self, _: int) -> None:
        async def take() -> None:
            await self.context.actor(Stock, 0).take()

        await self.context.step("take", take)

    @workflow
    async def visit(self, _: int) -> None:
        await self.context.step("visit", asyncio.sleep, 2)

    @workflow
    async def nap_beside_work(self, number: int) -> None:
        working = asyncio.ensure_future(self.context.step("work", work, number))
        await asyncio.sleep(3_600)
        working.cancel()

    @workflow
    async def retry_beside_work(self, number: int) -> None:
        working = asyncio.ensure_future(self.context.step("work", work, number))
        await self.context.step("fail", fail_once, number, retries=1, backoff=1_000)
        working.cancel()

    @workflow
    async def nap(self, _: int) -> None:
        await asyncio.sleep(30)


@actor("Return")
class Return(Order):
    """Another type, whose runs wait for the same stock."""

    @workflow
    async def reorder(self, count: int) -> None:
        async def launch_all() -> None:
            await launch(self.context, "work", range(1_000, 1_000 + count))

        await self.context.step("launch", launch_all)


@pytest.fixture(autouse=True)
def _count_upkeep(monkeypatch):
    begun.clear()
    counts.clear()
    when_due = Operations.when_due
    calls_after = Journal.calls_after

    def count_delivery(operations, run_id, *, is_recovery):
        counts["recoveries" if is_recovery else "wakes"] += 1
        return when_due(operations, run_id, is_recovery=is_recovery)

    async def count_dormant(journal, position, limit):
        calls = await calls_after(journal, position, limit)
        counts["dormant read"] += len(calls)
        return calls

    monkeypatch.setattr(Operations, "when_due", count_delivery)
    monkeypatch.setattr(Journal, "calls_after", count_dormant)


@pytest.fixture
def node():
    return MemoryNode(actors=[Stock, Order, Return])


@pytest.fixture
def cluster():
    return MemoryCluster(actors=[Stock, Order])


async def launch(orbit, method, numbers, cls=Order):
    launches = (orbit.launch(getattr(orbit.actor(cls, number), method), number) for number in numbers)
    return await asyncio.gather(*launches)


def in_memory(cluster):
    return {
        member.node_id.key: member.system._workflows.engine.recoveries.runs
        for member in cluster._cluster.members
        if member.process.runs
    }


@pytest.mark.parametrize(("method", "runs"), [("buy", 100), ("buy", 1_000), ("work", 100)])
@virtual_time
@pytest.mark.slow
async def test_upkeep_does_not_grow_with_the_waiting_runs(node, method, runs):
    await launch(node, method, range(runs))
    await asyncio.sleep(100)
    assert node.system._workflows.engine.recoveries.runs >= runs - 20
    assert counts["recoveries"] <= 20
    assert 0 < counts["dormant read"] <= 33 * 100


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "restart"])
def test_the_runs_with_dormant_recoveries_of_a_dead_node_go_on_as_soon_as_timed_runs(monkeypatch, fault):
    async def seconds_to_recover(cluster):
        await launch(cluster, "work", range(15))
        await asyncio.sleep(1)
        assert in_memory(cluster)["n1"]
        getattr(cluster, fault)("n1")
        died = now()
        await asyncio.sleep(0.1)
        while sum(in_memory(cluster).values()) < 15:
            assert now() < died + 15
            await asyncio.sleep(0.1)
        return now() - died

    seconds = []
    for max_timed in (15, -1):
        monkeypatch.setattr(recoveries, "_MAX_TIMED", max_timed)
        cluster = MemoryCluster(actors=[Stock, Order])
        seconds.append(cluster.play(seconds_to_recover(cluster)))
    timed, dormant = seconds
    assert dormant <= timed + 0.2


@pytest.mark.slow
@virtual_time
async def test_the_runs_of_a_node_that_is_cut_off_get_other_nodes(cluster):
    await launch(cluster, "work", range(90))
    await asyncio.sleep(3)
    cluster.isolate("n2")
    await asyncio.sleep(6)
    executions = in_memory(cluster)
    assert executions["n1"] + executions["n3"] == 90


@pytest.mark.slow
@virtual_time
async def test_a_single_lost_run_is_found_among_many(node):
    await launch(node, "buy", range(200))
    await asyncio.sleep(6)
    counts.clear()
    [recovery] = await node.system._shared.records.recorded(node.actor(Order, 150)._reference)
    assert recovery.at in RUNNING_RUN_DUES
    node.system._cells[recovery.call.target].durable.turns.commits.lose("the test says so")
    await asyncio.sleep(20)
    assert counts["recoveries"] == 1


@pytest.mark.slow
@virtual_time
async def test_a_run_whose_commit_fails_is_found_in_seconds_among_many(node):
    await launch(node, "work", range(320))
    await asyncio.sleep(3)
    for number in (0, 319, 160):
        counts.clear()
        node.system._cells[node.actor(Order, number)._reference].durable.turns.commits.lose("the test says so")
        await asyncio.sleep(2.5)
        assert counts["steps"] == 1


@pytest.mark.slow
@virtual_time
async def test_a_comparison_ends_although_new_runs_arrive_faster_than_it_goes(node):
    async def keep_launching():
        for first in itertools.count(1, 20):
            await launch(node, "visit", range(first, first + 20))
            await asyncio.sleep(0.5)

    launching = asyncio.create_task(keep_launching())
    await asyncio.sleep(2)
    await launch(node, "work", [0])
    await asyncio.sleep(4)
    cell = node.system._cells[node.actor(Order, 0)._reference]
    runs_in(cell).executions.discard(*runs_in(cell).executions.by_run)  # nothing tells of this loss
    await asyncio.sleep(6)
    launching.cancel()
    assert counts["steps"] == 2


@pytest.mark.parametrize(("method", "seconds"), [("nap_beside_work", 7_200), ("retry_beside_work", -7_200)])
@pytest.mark.parametrize("count", [1, 30])
@virtual_time
async def test_a_run_with_a_running_step_follows_a_clock_that_is_set(node, method, seconds, count):
    runs = await launch(node, method, range(count))
    await asyncio.sleep(5)
    node._began += seconds
    node._wiring._deliveries._wakeup.set()  # a MemoryNode does not watch its clock
    node._wiring._deliveries._corrections.begin()
    await asyncio.sleep(16)
    assert {await run.status() for run in runs} == {"completed"}


@virtual_time
async def test_recoveries_are_timed_again_once_they_may_not_be_dormant(node):
    await launch(node, "work", range(30))
    await asyncio.sleep(3)
    records = node.system._shared.records
    assert len(await records.calls_after((RUNNING_RUN_DUES.start, 0), 100)) == 30
    node.system._workflows.engine.recoveries.may_be_dormant = lambda: False
    await asyncio.sleep(3)
    assert await records.calls_after((RUNNING_RUN_DUES.start, 0), 100) == []
    assert counts["steps"] == 30


async def keep_loop_busy(seconds_per_round):
    while True:
        asyncio.get_running_loop().jump(seconds_per_round)
        counts["rounds"] += 1
        await asyncio.sleep(0)


@pytest.mark.parametrize("seconds_per_round", [0.001, 0.01])
@virtual_time
async def test_launches_get_the_same_share_of_a_fast_and_a_slow_node(node, seconds_per_round):
    await launch(node, "buy", range(120))
    await asyncio.sleep(1)
    busy = asyncio.create_task(keep_loop_busy(seconds_per_round))
    await launch(node, "nap", range(200, 220))
    busy.cancel()
    assert 40 * 20 <= counts["rounds"] <= 60 * 20


@pytest.mark.parametrize("method", ["buy", "fetch"], ids=["steps wait", "their calls wait"])
@virtual_time
@pytest.mark.slow
async def test_a_backlog_slows_only_the_launches_of_its_own_type(node, method):
    await launch(node, "work", range(120), Return)  # many runs are no backlog
    await launch(node, method, range(120))
    await launch(node, method, range(200, 220), Return)
    await asyncio.sleep(7)
    busy = asyncio.create_task(keep_loop_busy(0.015))
    slowed = asyncio.create_task(launch(node, "nap", range(300, 310)))
    await launch(node, "nap", range(300, 350), Return)
    assert counts["rounds"] < 50
    await slowed
    busy.cancel()
    assert counts["rounds"] > 200


@pytest.mark.slow
@virtual_time
async def test_a_step_launches_beside_a_backlog_of_the_same_type(node):
    await launch(node, "buy", range(120))
    await asyncio.sleep(1)
    busy = asyncio.create_task(keep_loop_busy(0.015))
    await node.actor(Return, 0).reorder(50)
    busy.cancel()
    await asyncio.sleep(1)
    assert len(begun) == 50


@pytest.mark.slow
@virtual_time
async def test_runs_that_wake_give_way_to_a_backlog(node):
    await launch(node, "nap", range(200, 250))
    await launch(node, "buy", range(120))
    await asyncio.sleep(29.99)
    busy = asyncio.create_task(keep_loop_busy(0.001))
    await asyncio.sleep(0.1)
    assert 0 < counts["wakes"] < 25
    busy.cancel()
    await asyncio.sleep(0.1)
    assert counts["wakes"] == 50


@pytest.mark.parametrize(("seconds_per_round", "group"), [(0.001, 16), (0.15, 1)])
@virtual_time
async def test_without_a_backlog_runs_wake_in_groups_that_suit_the_node(node, monkeypatch, seconds_per_round, group):
    when_due = Operations.when_due
    wakes_by_round = Counter()

    def note_round(*arguments, **options):
        wakes_by_round[counts["rounds"]] += 1
        return when_due(*arguments, **options)

    await launch(node, "nap", range(20))
    monkeypatch.setattr(Operations, "when_due", note_round)
    intake = node.system._workflows.engine.intake
    intake.strain._ends = float("inf")
    intake._upkeep._mean_round = seconds_per_round
    await asyncio.sleep(29.9)
    busy = asyncio.create_task(keep_loop_busy(seconds_per_round))
    await asyncio.sleep(300 * seconds_per_round)
    busy.cancel()
    assert wakes_by_round.total() == 20
    assert max(wakes_by_round.values()) == group


@virtual_time
async def test_a_launch_that_would_wait_too_long_is_refused_as_not_executed(node):
    await launch(node, "buy", range(120))
    await asyncio.sleep(1)
    busy = asyncio.create_task(keep_loop_busy(0.01))
    numbers = range(200, 220)
    launches = (node.launch(node.actor(Order, number, timeout=2).work, number) for number in numbers)
    ends = dict(zip(numbers, await asyncio.gather(*launches, return_exceptions=True), strict=True))
    busy.cancel()
    await asyncio.sleep(1)
    refused = {number: end for number, end in ends.items() if isinstance(end, Exception)}
    assert {(type(error), error.executed) for error in refused.values()} == {(OverloadedError, Executed.NO)}
    assert begun.keys() == ends.keys() - refused.keys() != set()
    assert not any(node.actor(Order, number)._reference in node.system._cells for number in refused)


@virtual_time
async def test_launches_that_come_together_do_not_block_a_slow_node_together(node, monkeypatch):
    start = Operations.serve_start
    starts_by_round = Counter()

    def slow_start(*arguments):
        asyncio.get_running_loop().jump(0.05)
        starts_by_round[counts["rounds"]] += 1
        return start(*arguments)

    monkeypatch.setattr(Operations, "serve_start", slow_start)
    await launch(node, "nap", range(40))  # the node learns that it is slow
    starts_by_round.clear()
    busy = asyncio.create_task(keep_loop_busy(0.01))
    await launch(node, "work", range(40))
    busy.cancel()
    assert starts_by_round.total() == 40
    assert max(starts_by_round.values()) <= 10


@virtual_time
async def test_a_call_whose_probe_gets_no_turn_counts_as_waiting():
    async def slow_probe():
        await asyncio.sleep(2)
        return False

    probes = waits.Probes()
    answers = await asyncio.gather(*(probes.ask(slow_probe, patience=3) for _ in range(1_000)))
    assert Counter(answers) == {False: 32, True: 968}


@virtual_time
async def test_runs_that_are_slow_to_wake_keep_further_runs_on_disk(node, monkeypatch):
    async def slow_wake(*_, **__):
        counts["wakes"] += 1
        await asyncio.sleep(20)

    monkeypatch.setattr("orbit_lite.actors.scheduled.deliveries._AT_ONCE", 4)
    monkeypatch.setattr(Operations, "when_due", slow_wake)
    await launch(node, "nap", range(100))
    await asyncio.sleep(35)
    assert 4 < counts["wakes"] <= 40
