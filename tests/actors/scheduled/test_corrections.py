"""After a wrong clock is corrected, all that the library times goes on, and no time of a cron rule fires twice."""

import asyncio
import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import ActorContext, OrbitNode, Queue, actor, workflow
from orbit_lite.actors.scheduled.plans import Plan, has_fired, with_fired
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time
from tests.helpers.waiting import until

pytestmark = pytest.mark.real_loop

HOUR = 3600
PERIOD = 20
#: Seconds for a node to see that its clock was set, and to start.
NOTICE = 3


@dataclass
class Nothing:
    pass


class Events:
    """When things have happened, by the event loop's time."""

    def __init__(self):
        self.times = defaultdict(list)
        self.is_failing = False

    async def note(self, name: str) -> None:
        self.times[name].append(asyncio.get_running_loop().time())
        assert not self.is_failing

    def since(self, name, start):
        return [moment - start for moment in self.times[name] if moment > start]


def jobs(events, *, every=None):
    @actor("Jobs")
    class Jobs:
        state: Nothing
        context: ActorContext

        if every:

            @workflow(every=every)
            async def tick(self) -> None:
                await self.context.step("note", events.note, "schedule")

        @workflow(queue=Queue("mail", rate=f"1/{PERIOD}s"))
        async def mail(self) -> None:
            await self.context.step("note", events.note, "rate")

        @workflow(queue=Queue("post", rate_per_key=f"1/{PERIOD}s"))
        async def post(self) -> None:
            await self.context.step("note", events.note, "rate per key")

        @workflow
        async def retry(self) -> None:
            await self.context.step("note", events.note, "step", retries=100, backoff=PERIOD / 4)

        @workflow
        async def nap(self) -> None:
            await self.context.step("note", events.note, "awake")
            await self.context.wait("go")
            await self.context.sleep(PERIOD)
            await self.context.step("again", events.note, "nap")

        async def go(self) -> None:
            self.context.signal("go")

        async def arm(self, name: str, after: float = 0, every: str = "") -> None:
            self.context.later("beat", name, after=after, every=every, name=name)

        async def beat(self, name: str) -> None:
            await events.note(name)

        async def calls(self) -> list:
            return [[one.call.arguments, one.call.due] for one in await self.context.recorded()]

    return Jobs


class World:
    """A cluster whose clocks the test sets, while it runs or across a restart."""

    def __init__(self, cluster, *, restarts):
        self.cluster = cluster
        self.events = Events()
        self.ahead = 0
        self._restarts = restarts

    def now_ms(self):
        return time.time_ns() // 1_000_000 + 1000 * self.ahead

    async def set_clock(self, ahead):
        """Return the event loop's time of the change."""
        if self._restarts:
            self.cluster.kill("n1")
        self.ahead = ahead
        if self._restarts:
            self.cluster.restart("n1")
        return self.cluster._cluster.members[0].process.time()


@pytest.fixture(params=["running", "restart"])
def world(request, monkeypatch):
    world = World(MemoryCluster(1), restarts=request.param == "restart")
    monkeypatch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", world.now_ms)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("wrong", [8 * HOUR, 2 * PERIOD, -8 * HOUR])
def test_intervals_and_rates_go_on_within_one_period(world, wrong, caplog):
    caplog.set_level("INFO", "orbit_lite")
    cls = world.cluster.register(jobs(world.events, every=f"{PERIOD}s"))

    async def scene():
        worker = world.cluster.actor(cls, "a")
        await worker.arm("repeating", every=f"{PERIOD}s")
        await worker.arm("with a first time", after=1, every=f"{PERIOD}s")
        for _ in range(9):
            await world.cluster.launch(worker.mail)
            await world.cluster.launch(worker.post, queue_key="key")
        await world.set_clock(wrong)
        await asyncio.sleep(2.4 * PERIOD)
        await worker.arm("not yet made", every=f"{PERIOD}s")
        corrected = await world.set_clock(0)
        await asyncio.sleep(3.5 * PERIOD)
        return corrected

    corrected = world.cluster.play(scene())
    for name in ("schedule", "repeating", "with a first time", "not yet made", "rate", "rate per key"):
        times = world.events.since(name, corrected)
        pauses = [later - earlier for earlier, later in pairwise([0, *times])]
        assert len(times) >= 3, name
        assert max(pauses) <= PERIOD + NOTICE, name
        assert min(pauses[2:]) >= PERIOD - 1, name
    assert "the clock was set back, so Jobs." in caplog.text


def test_retries_go_on_and_given_times_stay(world):
    cls = world.cluster.register(jobs(world.events))
    world.events.is_failing = True

    async def scene():
        worker = world.cluster.actor(cls, "a")
        await worker.arm("given first time", after=9 * HOUR, every="2s")
        await world.set_clock(8 * HOUR)
        await worker.arm("given time", after=PERIOD)
        await worker.arm("call")
        await world.cluster.launch(worker.retry)
        await asyncio.sleep(10)
        world.events.is_failing = False
        corrected = await world.set_clock(0)
        await asyncio.sleep(PERIOD + NOTICE)
        return corrected

    corrected = world.cluster.play(scene())
    assert {name for name in world.events.times if world.events.since(name, corrected)} == {"call", "step"}


def test_a_sleep_that_begins_after_the_correction_takes_its_own_time(world):
    cls = world.cluster.register(jobs(world.events))
    world.ahead = 8 * HOUR

    async def scene():
        worker = world.cluster.actor(cls, "a")
        await world.cluster.launch(worker.nap)
        await asyncio.sleep(1)
        corrected = await world.set_clock(0)
        await worker.go()
        await asyncio.sleep(2 * PERIOD)
        return corrected

    [took] = world.events.since("nap", world.cluster.play(scene()))
    assert PERIOD <= took <= PERIOD + NOTICE


@pytest.mark.parametrize("end", ["crash", "stop"])
def test_a_run_that_was_running_goes_on_after_a_restart(monkeypatch, end):
    attempts = []

    async def work() -> None:
        attempts.append(None)
        await asyncio.sleep(HOUR if len(attempts) == 1 else 0)

    @actor("Worker")
    class Worker:
        context: ActorContext

        @workflow
        async def run(self) -> None:
            await self.context.step("work", work, timeout=2 * HOUR)

    async def crash(world):
        await world.cluster.launch(world.cluster.actor(Worker, "a").run)
        await asyncio.sleep(5)
        await world.set_clock(0)
        await asyncio.sleep(15 + NOTICE)

    async def stop(node):
        node._began += 8 * HOUR
        await node.launch(node.actor(Worker, "a").run)
        await asyncio.sleep(5)
        await node._stop()
        node._began -= 8 * HOUR
        await node._start()
        await asyncio.sleep(NOTICE)

    if end == "crash":
        world = World(MemoryCluster(1, actors=[Worker]), restarts=True)
        world.ahead = 8 * HOUR
        monkeypatch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", world.now_ms)
        world.cluster.play(crash(world))
    else:
        node = MemoryNode(actors=[Worker])
        node.play(stop(node))
    assert len(attempts) == 2


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("wrong", "hours"),
    [
        (3, [1, 4, 5, 3, 6, 7]),  # 2 has passed meanwhile
        (-3, [1, 2, 3, 4, 5, 6, 7]),
    ],
)
@virtual_time
async def test_each_time_of_a_cron_rule_fires_once(wrong, hours, restarts):
    fired = defaultdict(list)

    async def note(name: str, hour: int) -> None:
        fired[name].append(hour)

    @actor("Reports")
    class Reports:
        state: Nothing
        context: ActorContext

        @workflow(every="0 * * * *", keep="1m")
        async def report(self, due: datetime) -> None:
            await self.context.step("note", note, "schedule", due.hour)

        async def arm(self) -> None:
            self.context.later("beat", every="0 * * * *")

        async def beat(self) -> None:
            await note("call", self.context.now().hour)

    async def set_clock(seconds):
        await node._stop()
        node._began += seconds
        await node._start()

    async def set_running_clock(seconds):
        node._began += seconds
        node._wiring._deliveries._wakeup.set()  # a MemoryNode does not watch its clock
        node._wiring._deliveries._corrections.begin()

    node = MemoryNode()
    async with node:
        await set_clock(-(node._began % (24 * HOUR)) + 600)  # 0:10
        node.register(Reports)
        await node.actor(Reports, "a").arm()
        step = set_clock if restarts else set_running_clock
        await asyncio.sleep(HOUR)
        await step(wrong * HOUR)
        await asyncio.sleep(HOUR)
        await step(-wrong * HOUR)
        await asyncio.sleep(5 * HOUR)
    if wrong < 0:  # 23:00 of the day before has never fired either
        hours = [1, 23, *hours[1:]]
    assert fired == {"schedule": hours, "call": hours}


@virtual_time
async def test_a_corrected_call_shows_its_true_time_and_its_own_arguments():
    cls = jobs(Events())
    async with MemoryNode(actors=[cls]) as node:
        node._began += 8 * HOUR
        await node.actor(cls, "a").arm("x", every="1m")
        node._began -= 8 * HOUR
        await node.restart()
        await asyncio.sleep(90)
        [[arguments, due]] = await node.actor(cls, "a").calls()
        assert arguments == '["x"]'
        assert due - node._now() == pytest.approx(30_000, abs=1000)


@given(st.lists(st.integers(-300, 300), max_size=12))
def test_however_the_clock_jumps_a_plan_fires_no_minute_twice_and_waits_for_no_other(jumps):
    minute = 60_000
    now = 10**6 * minute + 5_000
    plan = Plan(now - 5_000 + minute)
    fired = []
    for jump in jumps:
        now += jump * minute
        plan = plan.corrected("* * * * *", now)
        upcoming = range(now - 5_000 + minute, plan.time, minute)
        assert set(upcoming) <= set(fired)
        if plan.time <= now:
            if now - 5_000 not in fired:
                fired.append(now - 5_000)
            plan = plan.after_firing("* * * * *", now)
        assert plan.time not in fired


def test_old_ranges_are_joined_and_never_forgotten():
    fired = []
    for start in range(0, 1000, 10):
        fired = with_fired(fired, start, start + 1)
    assert len(fired) == 32
    assert all(has_fired(fired, start) for start in range(0, 1000, 10))
    assert not has_fired(fired, 985)


@pytest.mark.slow
async def test_a_repeating_call_in_a_database_goes_on(database_url, monkeypatch):
    events = Events()
    cls = jobs(events)
    ahead = 8 * HOUR
    monkeypatch.setattr("orbit_lite.actors.scheduled.clock.unix_ms", lambda: int(1000 * (time.time() + ahead)))
    async with OrbitNode(port=0, state=database_url, actors=[cls]) as node:
        await node.actor(cls, "a").arm("x", every="1s")
        ahead = 0
        await until(lambda: len(events.times["x"]) >= 2, every=0.05, within=None)
        assert len(await node.actor(cls, "a").calls()) == 1
