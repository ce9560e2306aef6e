"""A step whose function still runs does not begin again, whatever becomes of its node's lease."""

import asyncio
import threading

import pytest

from orbit_lite import ActorContext, Queue, WorkflowCancelled, actor, workflow
from orbit_lite.actors.runs.reading import saved_failures, saved_run, saved_steps
from orbit_lite.actors.threads import pool
from orbit_lite.model import AddressableReference
from orbit_lite.testing import MemoryCluster, virtual_time
from tests.helpers.counter import Count
from tests.helpers.waiting import now, until

#: Twice the default `lease_duration`.
#: The seconds that the manual names for a silent runner.
PATIENCE = 30


@actor("Task")
class Task:
    context: ActorContext
    state: Count

    def __init__(self, scripts):
        self.scripts = scripts

    @workflow(queue=Queue("one", concurrency=1))
    async def run(self, script: str):
        return await self.scripts[script](self)

    async def add(self) -> None:
        self.state.value += 1


class Runners(MemoryCluster):
    def __init__(self, nodes=3):
        super().__init__(nodes)
        self.scripts = {}
        self.register(Task, scripts=self.scripts)
        self.events = []
        self.runners = []

    @property
    def engines(self):
        return [member.actors._workflows.engine for member in self._cluster.hosts.values()]

    async def submit(self, script):
        self.scripts[script.__name__] = script
        return await self.launch(self.actor(Task, script.__name__).run, script.__name__, id="run")

    async def begin(self, script):
        """Launch a run, and return it once its step runs."""
        run = await self.submit(script)
        await self.until("begins")
        return run

    async def until(self, event, count=1):
        await until(lambda: self.events.count(event) >= count, every=0.1, within=None)  # another process adds it

    async def work(self, seconds: float = 60) -> str:
        self.runners += [member for member in self._cluster.members if member.process is asyncio.get_running_loop()]
        self.events.append("begins")
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            self.events.append("is cancelled")
            raise
        self.events.append("ends")
        return "done"

    async def strike(self, fault, seconds, *members):
        for member in members or self.runners[-1:]:
            self._cluster._strike(fault, member, seconds, 0)
        await asyncio.sleep(seconds)

    async def move(self):
        """Cut off the run's node until another node executes the run."""
        old = self.home()
        self.isolate(old.node_id.key)
        await self.until_recovered(old)
        self.heal()

    async def until_recovered(self, old):
        others = [member.actors._workflows for member in self._cluster.members if member is not old]
        await until(lambda: any(workflows.engine.recoveries.runs for workflows in others), every=0.1, within=None)
        await asyncio.sleep(0.1)

    async def drain(self, member):
        """Do the first part of a drain, which is for steps."""

        async def drain():
            await member.actors._finish_steps(100, False)

        task = member.process.spawn(drain())
        await until(task.done, every=0.1, within=None)

    def home(self, key="flow"):
        reference = AddressableReference.of("Task", key)
        [home] = [member for member in self._cluster.hosts.values() if reference in member.actors._cells]
        return home

    async def begin_work(self, seconds=60, **options):
        async def flow(task):
            return await task.context.step("work", self.work, seconds, **options)

        return await self.begin(flow)


@pytest.fixture
def cluster():
    return Runners()


@pytest.mark.parametrize("fault", ["pause", "partition"])
@pytest.mark.parametrize("seconds", [1, 30])
@virtual_time
async def test_the_next_home_takes_the_result(cluster, fault, seconds):
    run = await cluster.begin_work(seconds)
    await cluster.strike(fault, 20)
    assert (await run.result(), cluster.events) == ("done", ["begins", "ends"])
    await asyncio.sleep(5)
    assert not any(engine.effects.stray_runs() for engine in cluster.engines)


@virtual_time
async def test_a_pause_of_all_nodes_is_no_silence(cluster):
    run = await cluster.begin_work(150)
    await cluster.move()
    assert "has begun on another node" in (await run.status()).problem
    await cluster.strike("pause", 4 * PATIENCE, *cluster._cluster.members)
    assert (await run.result(), cluster.events) == ("done", ["begins", "ends"])


@virtual_time
async def test_a_step_begins_again_at_once_when_its_process_is_gone(cluster):
    await cluster.begin_work()
    cluster.kill(cluster.runners[0].node_id.key)
    await cluster.until_recovered(cluster.runners[0])
    assert cluster.events == ["begins", "begins"]


@pytest.mark.parametrize("has_moved", [False, True])
@virtual_time
async def test_a_node_that_is_cut_off_ends_its_step_before_that_begins_again(cluster, has_moved):
    await cluster.begin_work(100)
    if has_moved:
        await cluster.move()
        await asyncio.sleep(5)
    began = now()
    cluster.isolate(cluster.runners[0].node_id.key)
    await cluster.until_recovered(cluster.runners[0])
    asked = now()
    await cluster.until("is cancelled")
    assert now() - began >= PATIENCE
    await cluster.until("begins", 2)
    assert now() - asked < PATIENCE + 8
    assert cluster.events == ["begins", "is cancelled", "begins"]


def test_a_node_that_still_reaches_a_peer_goes_on_without_its_store():
    cluster = Runners(nodes=4)

    async def scene():
        run = await cluster.begin_work(50)
        _, *lost = [member.node_id.key for member in cluster._cluster.members if member not in cluster.runners]
        for name in lost:
            cluster.kill(name)
        await asyncio.sleep(45)
        assert cluster.runners[0].actors._workflows.engine.effects.stray_runs()
        for name in lost:
            cluster.restart(name)
        assert (await run.result(), cluster.events) == ("done", ["begins", "ends"])

    cluster.play(scene())


@pytest.mark.slow
@virtual_time
async def test_a_node_that_wakes_too_late_cancels_its_step(cluster):
    run = await cluster.begin_work()
    await cluster.move()
    await cluster.strike("pause", PATIENCE + 10)
    await run.result()
    assert cluster.events == ["begins", "begins", "is cancelled", "ends"]


@pytest.mark.slow
@virtual_time
async def test_lost_leases_pause_no_run(cluster, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.workflows.execution.execution._MAX_LOSSES", 2)
    run = await cluster.begin_work(100)
    for _ in range(4):
        await cluster.move()
        await asyncio.sleep(5)
    assert (await run.result(timeout=100), cluster.events) == ("done", ["begins", "ends"])


@virtual_time
async def test_a_drain_waits_until_the_next_home_has_saved_the_result(cluster):
    run = await cluster.begin_work(30)
    await cluster.move()
    await cluster.drain(cluster.runners[0])
    cluster.kill(cluster.runners[0].node_id.key)
    assert (await run.result(), cluster.events) == ("done", ["begins", "ends"])


@virtual_time
async def test_nobody_waits_for_a_drained_node_that_has_not_begun_the_step(cluster):
    async def flow(task):
        await task.context.step("work", cluster.work, 1)
        return await task.context.step("thread", str, "done")

    run = await cluster.begin(flow)
    [runner] = cluster.runners
    runner.actors._shared.threads.pause_steps()
    await asyncio.sleep(2)
    await cluster.drain(runner)
    await asyncio.sleep(1)
    cluster.isolate(runner.node_id.key)
    assert await run.result(timeout=PATIENCE) == "done"


# ---------------------------------------------------------------- failures


class Declined(Exception):
    def __init__(self, attempt):
        super().__init__(attempt)
        self.lock = threading.Lock()  # it cannot travel


@pytest.mark.slow
@virtual_time
async def test_a_failure_counts_once_and_keeps_its_traceback(cluster):
    async def decline():
        await cluster.work(15)
        raise Declined(len(cluster.runners))

    async def flow(task):
        try:
            await task.context.step("work", decline, retries=1, retry_if=lambda error: not error.lock.locked())
        except Declined as error:
            return error.args[0]

    run = await cluster.begin(flow)
    await cluster.move()
    await cluster.until("begins", 2)
    await cluster.move()
    assert (await run.result(), cluster.events) == (2, ["begins", "ends"] * 2)

    async def read(_, member):
        place = member.wiring.records, AddressableReference.of("Task", "flow")
        row = await saved_run(*place, "run")
        [step] = [step async for step in saved_steps(*place, row)]
        return await saved_failures(*place, row, step)

    first, second = await cluster._client._ask(read, None)
    for failure in (first, second):
        assert "in decline" in failure.traceback
        assert failure.exception.endswith("Declined")


@virtual_time
async def test_a_time_limit_still_ends_the_step(cluster):
    run = await cluster.begin_work(timeout=15)
    await cluster.move()
    with pytest.raises(Exception, match="did not end in 15 s"):
        await run.result(timeout=15)
    assert cluster.events == ["begins", "is cancelled"]


@virtual_time
async def test_an_error_that_the_lost_lease_causes_is_no_attempt(cluster):
    async def flow(task):
        async def report():
            await cluster.work(5)
            try:
                await asyncio.wait_for(task.context.actor(Task, "other").add(), 5)
            except Exception:  # noqa: BLE001
                raise RuntimeError("no report") from None
            return 0

        return await task.context.step("report", report)

    run = await cluster.begin(flow)
    await cluster.strike("partition", 20)
    assert await run.result() == 0


# ---------------------------------------------------------------- stops and slots


@virtual_time
async def test_a_step_still_lends_its_slot_to_a_run_that_it_awaits(cluster):
    async def inner(_):
        return "inner"

    async def flow(task):
        async def parent():
            await cluster.work(15)
            return await task.context.actor(Task, "inner").run("inner")

        return await task.context.step("parent", parent)

    cluster.scripts["inner"] = inner
    run = await cluster.begin(flow)
    await cluster.move()
    assert (await run.result(timeout=60), cluster.events) == ("inner", ["begins", "ends"])


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
@virtual_time
async def test_a_stop_reaches_the_function(cluster, stop):
    run = await cluster.begin_work()
    await cluster.move()
    await getattr(run, stop)()
    await asyncio.wait_for(cluster.until("is cancelled"), 5)


@pytest.mark.parametrize(
    ("stop", "cleanup"), [("cancel", "step"), ("cancel", "child"), ("cancel", ""), ("terminate", "")]
)
@pytest.mark.parametrize("delay", [0, 20])
@virtual_time
async def test_cleanup_and_the_slot_wait_for_a_thread_on_the_old_node(cluster, stop, cleanup, delay, monkeypatch):
    monkeypatch.setattr(
        "orbit_lite.node.testing.cluster.has_working_threads", lambda _: may_end.is_set() and pool.busy_loops
    )
    may_end = threading.Event()

    def work():
        cluster.events.append("begins")
        may_end.wait()

    async def note():
        cluster.events.append("goes on")

    async def follower(task):
        await task.context.step("note", note)

    async def flow(task):
        try:
            await task.context.step("work", work)
        finally:
            if cleanup == "step":
                await follower(task)
            elif cleanup == "child":
                await task.context.step("child", task.context.actor(Task, "child").run, "follower")

    try:
        run = await cluster.begin(flow)
        following = await cluster.submit(follower)
        cluster._cluster._strike("partition", cluster.home(), 10, 0)
        await asyncio.sleep(delay)  # before the run's recovery, or after it
        await getattr(run, stop)()
        await asyncio.sleep(20)
        assert cluster.events == ["begins"]
    finally:
        may_end.set()
    with pytest.raises(WorkflowCancelled):
        await run.result(timeout=5)
    await following.result(timeout=5)
    assert cluster.events.count("goes on") == 1 + bool(cleanup)
