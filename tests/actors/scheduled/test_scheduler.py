"""A schedule fires once for each due time, whatever happens to clocks, nodes and code."""

import asyncio
import time
from datetime import datetime
from itertools import pairwise
from types import SimpleNamespace

import pytest

from orbit_lite import ConfigurationError, OrbitNode, Queue, actor, workflow
from orbit_lite.actors import ActorRegistry
from orbit_lite.actors.workflows import catalog as declared
from orbit_lite.model import KeyKind
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.same_everywhere]


def reports(fired, *, takes=0, fails=False, key=None, **schedule):
    async def note(due: datetime) -> None:
        fired.append(due)
        assert not fails

    @actor("Reports", key=key)
    class Reports:
        @workflow(**schedule)
        async def nightly(self, due: datetime) -> None:
            await self.context.step("note", note, due)
            await self.context.sleep(takes)

    return Reports


def gaps(fired):
    return [round(later.timestamp() - earlier.timestamp()) for earlier, later in pairwise(fired)]


def schedule_of(cls):
    registry = ActorRegistry()
    registry.register(cls)
    return registry._workflows.schedules[0]


@pytest.mark.parametrize(
    ("every", "start", "expected"),
    [
        ("30 2 * * *", "2027-03-27T00:00+01:00", ["27T02:30:00+01:00", "28T03:00:00+02:00", "29T02:30:00+02:00"]),
        ("0,30 2 * * *", "2027-03-28T00:00+01:00", ["28T03:00:00+02:00", "29T02:00:00+02:00"]),
        ("30 2 * * *", "2027-10-31T00:00+02:00", ["31T02:30:00+02:00", "01T02:30:00+01:00"]),
        ("30 2 * * *", "2027-10-31T02:10+01:00", ["01T02:30:00+01:00"]),
        ("30 * * * *", "2027-10-31T02:00+02:00", ["31T02:30:00+02:00", "31T02:30:00+01:00", "31T03:30:00+01:00"]),
    ],
)
def test_daylight_saving_neither_drops_nor_doubles_a_time(every, start, expected):
    schedule = schedule_of(reports([], every=every, zone="Europe/Berlin"))
    due = first = int(datetime.fromisoformat(start).timestamp() * 1000)
    for text in expected:
        earlier, due = due, schedule.next(due, due)
        assert schedule.run_at(due)[0].endswith(text)
        assert [schedule.latest(first, due + late) for late in (-1, 0, 1)] == [earlier, due, due]


@pytest.mark.parametrize(
    "wrong",
    [{"every": rule} for rule in ("61 * * * *", "0 0 30 2 *", "nightly", "", 0, -5, "1ms", [1])]
    + [{"every": "1h", "zone": zone} for zone in ("Mars/Olympus", "Europe", "", 2, "localtime")]
    + [{"zone": "UTC"}],
)
def test_a_wrong_rule_or_zone_is_refused_at_registration(wrong):
    registry, cls = ActorRegistry(), reports([], **wrong)
    with pytest.raises(ConfigurationError, match=r"the schedule of Reports.nightly: (every|zone)"):
        registry.register(cls)
    assert registry.types == ()


def test_a_machine_without_zones_is_told_what_to_install(monkeypatch):
    monkeypatch.setattr(declared, "ZoneInfo", {}.__getitem__)
    monkeypatch.setattr(declared, "available_timezones", set)
    schedule_of(reports([], every="0 2 * * *", zone="UTC"))
    with pytest.raises(ConfigurationError, match="pip install tzdata"):
        schedule_of(reports([], every="0 2 * * *", zone="Europe/Berlin"))


def test_a_workflow_that_takes_something_else_than_the_time_is_refused():
    @actor("Mail")
    class Mail:
        @workflow(every="1h")
        async def send(self, text: str) -> None: ...

    with pytest.raises(ConfigurationError, match="due: datetime"):
        schedule_of(Mail)


@pytest.mark.parametrize("key", [None, *KeyKind])
@virtual_time
async def test_it_fires_without_a_caller_and_also_after_failures(key):
    async with MemoryNode() as node:
        cls = node.register(reports(fired := [], every="30 * * * *", zone="Asia/Kolkata", fails=True, key=key))
        await asyncio.sleep(3 * 3600)
        assert gaps(fired) == [3600] * 2
        assert {(due.minute, due.tzinfo.key) for due in fired} == {(30, "Asia/Kolkata")}
        assert {run.id async for run in node.runs(cls.nightly)} == {f"nightly@{due.isoformat()}" for due in fired}


@virtual_time
async def test_it_skips_while_its_last_run_is_open():
    async with MemoryNode(actors=[reports(fired := [], every="1m", takes=150)]):
        await asyncio.sleep(500)
    assert gaps(fired) == [180, 180]


@virtual_time
async def test_it_keeps_its_time_through_restarts_and_fires_once_after_downtime():
    async with MemoryNode(actors=[reports(fired := [], every="1m")]) as node:
        for _ in range(3):
            await asyncio.sleep(45)
            await node.restart()
        await node._stop()
        await asyncio.sleep(600)
        await node._start()
        await asyncio.sleep(1)
        assert round(time.time() - fired[-1].timestamp()) == 16
        await asyncio.sleep(60)
    assert gaps(fired) == [60, 600, 60]


@pytest.mark.parametrize(("every", "minutes"), [("7 0 29 2 *", []), ("7 * * * *", [7])])
@virtual_time
async def test_a_new_rule_makes_up_only_for_a_time_of_its_own(every, minutes):
    await asyncio.sleep(-time.time() % 86_400 + 3660)  # to 1:01
    async with MemoryNode(actors=[reports(fired := [], every="30 * * * *")]) as node:
        await asyncio.sleep(1)
        await node.restart(actors=[reports(fired, every=every)])
        await node._stop()
        await asyncio.sleep(3 * 3600)
        await node._start()
        await asyncio.sleep(5)
    assert [due.minute for due in fired] == minutes


@pytest.mark.parametrize("between", [[], [reports([])]])
@virtual_time
async def test_it_does_not_make_up_for_the_time_in_which_the_code_lacked_it(between):
    async with MemoryNode(actors=[cls := reports(fired := [], every="1m")]) as node:
        for seconds, actors in (70, between), (200, [cls]):
            await asyncio.sleep(seconds)
            await node._stop()
            node._registry = ActorRegistry()
            for one in actors:
                node._registry.register(one)
            await node._start()
        await asyncio.sleep(130)
    assert gaps(fired) == [270, 60]


@virtual_time
async def test_it_waits_while_a_restore_has_paused_the_cluster():
    async with MemoryNode(actors=[reports(fired := [], every="1m")]) as node:
        raft = node._wiring.raft = SimpleNamespace(holds_calls=True)
        await asyncio.sleep(200)
        assert fired == []
        raft.holds_calls = False
        await asyncio.sleep(5)
        assert len(fired) == 1


@virtual_time
async def test_its_runs_wait_in_their_queue():
    async with MemoryNode(actors=[reports(fired := [], every="1m", queue=Queue("slow", rate="1/200s"))]):
        await asyncio.sleep(500)
    assert gaps(fired) == [60, 180]


@pytest.mark.slow
@pytest.mark.parametrize("order", [("n1", "n2", "n3"), ("n3", "n2", "n1")])
def test_a_rule_holds_from_the_first_node_that_has_it_to_the_last(order):
    cluster = MemoryCluster(actors=[plain := reports(fired := [])])
    first, second = reports(fired, every="30s"), reports(fired, every="13s")

    async def deploy(cls, names):
        for name in names:
            cluster.restart(name, actors=[cls])
            await asyncio.sleep(37)

    async def scene():
        await deploy(first, order)
        await deploy(second, order[:2])
        assert gaps(fired) == [30] * 5
        await deploy(second, order[2:])
        await deploy(first, order[:1])
        assert gaps(fired[6:]) == [13] * 4
        await deploy(plain, order)
        fired.clear()
        await asyncio.sleep(40)
        assert fired == []

    cluster.play(scene())


@pytest.mark.slow
@pytest.mark.parametrize("order", [("n1", "n2"), ("n2", "n1")])
def test_a_time_is_not_lost_while_the_actors_node_lacks_the_workflow(order):
    @actor("Reports")
    class Old:
        @workflow
        async def other(self) -> None: ...

    cluster, new = MemoryCluster(2, actors=[Old]), reports(fired := [], every="1m")

    async def scene():
        for name, seconds in zip(order, (70, 60), strict=True):
            cluster.restart(name, actors=[new])
            await asyncio.sleep(seconds)
        assert gaps(fired) == [60]

    cluster.play(scene())


@actor("Ticker", events=datetime)
class Ticker:
    @workflow(every="1s", zone="Europe/Berlin")
    async def tick(self, due: datetime) -> None:
        await self.context.step("tell", self._tell, due)

    async def _tell(self, due: datetime) -> None:
        self.context.publish(due)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["shards", "postgres"])
async def test_a_real_node_keeps_its_times_through_a_restart(request, tmp_path, kind, monkeypatch):
    monkeypatch.syspath_prepend(request.config.rootpath)  # each shard imports this module
    options = {"shards": 2} if kind == "shards" else {"state": request.getfixturevalue("database_url")}
    fired = []
    for _ in range(2):
        async with OrbitNode(port=0, data_dir=tmp_path, actors=[Ticker], **options) as node:
            events = node.events(node.actor(Ticker, "schedule"), after="now")
            fired += [(await anext(events))[1] for _ in range(2)]
            await events.aclose()
    assert min(gaps(fired)) >= 1
    assert len({due.microsecond for due in fired}) == 1
