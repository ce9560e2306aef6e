"""A launch may delay its run, and may start another run for an id whose run has ended."""

import asyncio
import time
from datetime import UTC, datetime, timedelta

import pytest

from orbit_lite import InvocationFailed, OrbitError, Queue, WorkflowCancelled, actor, workflow
from orbit_lite.actors.workflows.messages import start_arguments
from orbit_lite.testing import MemoryNode, virtual_time


@actor("Mailer")
class Mailer:
    @workflow(keep="1d")
    async def plain(self, seconds: float = 0) -> float:
        began = self.context.now().timestamp()
        await self.context.sleep(seconds)
        return began

    @workflow(queue=Queue("mail", concurrency=1), keep="1d")
    async def queued(self, seconds: float = 0) -> float:
        return await self.plain(seconds)

    @workflow(keep="1d")
    async def invert(self, number: int) -> float:
        return await self.context.step("invert", pow, number, -1)

    @workflow
    async def page(self, after: str = "", rerun: int = 0) -> list:
        return [after, rerun]

    @workflow
    async def listen(self) -> str:
        return await self.context.wait("word")

    @workflow
    async def remind(self) -> str:
        return (await self.context.launch(self.plain, after="1h")).id

    async def say(self, word: str) -> None:
        self.context.signal("word", word)


@pytest.fixture
def node():
    return MemoryNode(actors=[Mailer])


@pytest.fixture
def mailer(node):
    return node.actor(Mailer, "ann")


@pytest.mark.parametrize("method", ["plain", "queued"])
@pytest.mark.parametrize("as_time", [False, True])
@virtual_time
async def test_a_delayed_run_begins_on_time_whatever_happens_before(node, mailer, method, as_time):
    due = time.time() + 600
    run = await node.launch(getattr(mailer, method), after=datetime.fromtimestamp(due, UTC) if as_time else "10m")
    await asyncio.sleep(100)
    await node.restart()
    await run.resume()
    await mailer.say("wake up")
    assert await run.status() == "queued"
    assert due - 0.01 <= await run.result() < due + 2


@virtual_time
async def test_a_delayed_run_holds_no_slot_and_keeps_its_priority(node, mailer):
    now = time.time()
    urgent = await node.launch(mailer.queued, 10, after="1m", priority=5)
    first = await node.launch(mailer.queued, 100)
    last = await node.launch(mailer.queued)
    assert [await run.result() - now for run in (first, urgent, last)] == pytest.approx([0, 100, 110], abs=3)


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
@virtual_time
async def test_a_delayed_run_can_be_stopped(node, mailer, stop):
    run = await node.launch(mailer.queued, after="1h")
    await getattr(run, stop)()
    assert await run.status() == "cancelled"
    await asyncio.sleep(7_200)
    with pytest.raises(WorkflowCancelled):
        await run.result()


@virtual_time
async def test_a_delayed_run_keeps_its_signals(node, mailer):
    run = await node.launch(mailer.listen, after="1h")
    await mailer.say("early")
    assert await run.result() == "early"


@virtual_time
async def test_a_workflow_launches_a_delayed_run(node, mailer):
    due = time.time() + 3_600
    assert await node.get_run(mailer.plain, await mailer.remind()).result() == pytest.approx(due, abs=2)


@pytest.mark.parametrize("after", [0, timedelta(days=-1), datetime(1960, 1, 1, tzinfo=UTC), None])
@virtual_time
async def test_a_time_that_has_passed_is_no_delay(node, mailer, after):
    now = time.time()
    assert await (await node.launch(mailer.plain, after=after)).result() == pytest.approx(now, abs=1)


@pytest.mark.parametrize(
    "options",
    [
        {"after": "soon"},
        {"after": datetime.fromisoformat("2100-01-01")},
        {"after": float("inf")},
        {"after": float("nan")},
        {"after": 1e15},
        {"rerun": True},
        {"rerun": "no", "id": 1},
    ],
)
@virtual_time
async def test_a_wrong_option_starts_nothing(node, mailer, options):
    with pytest.raises(OrbitError):
        await node.launch(mailer.plain, **options)
    assert [run async for run in node.runs(Mailer.plain)] == []


@virtual_time
async def test_a_parameter_with_the_name_of_an_option_gets_its_argument(node, mailer):
    run = await node.launch(mailer.page, after="1h", rerun=3)
    assert await run.result(timeout=5) == ["1h", 3]
    run = await node.launch(mailer.page, "cursor", after="1h")
    assert await run.status() == "queued"
    assert await run.result() == ["cursor", 0]


@pytest.mark.parametrize("placement", [{"after": 1.0}, {"at": 1}, {"rerun": True}])
def test_the_options_travel_in_a_form_that_release_040_refuses(placement):
    assert len(start_arguments("id", "[]", placement, waits=False)) > 3


@pytest.mark.parametrize("method", ["plain", "queued"])
@virtual_time
async def test_an_id_has_one_open_run(node, mailer, method):
    now = time.time()
    for number in range(3):
        launches = [node.launch(getattr(mailer, method), 40, id="sync", rerun=True, after=60) for _ in range(5)]
        [began] = {await run.result() for run in await asyncio.gather(*launches)}
        assert began - now == pytest.approx(60 + 100 * number, abs=5)
    assert len([run async for run in node.runs(getattr(Mailer, method))]) == 3
    assert await (await node.launch(getattr(mailer, method), 40, id="sync")).result() == began


@pytest.mark.slow
@pytest.mark.parametrize("run_id", ["sync", "🙂" * 128], ids=["short", "longest"])
@virtual_time
async def test_the_earlier_run_of_an_id_stays_until_it_expires(node, mailer, run_id):
    with pytest.raises(InvocationFailed):
        await (await node.launch(mailer.invert, 0, id=run_id)).result()
    await asyncio.sleep(40_000)
    assert await (await node.launch(mailer.invert, 2, id=run_id, rerun=True)).result() == 0.5
    [failed] = [run async for run in node.runs(Mailer.invert, status="failed")]
    assert "ZeroDivisionError" in (await failed.status()).problem
    await asyncio.sleep(50_000)
    assert [run.id async for run in node.runs(Mailer.invert)] == [run_id]
    await asyncio.sleep(50_000)
    assert [run async for run in node.runs(Mailer.invert)] == []
    assert not await node.records.recorded(failed.actor)


@virtual_time
async def test_a_terminated_run_makes_way_at_once(node, mailer):
    await (await node.launch(mailer.queued, 1_000, id="sync")).terminate()
    run = await node.launch(mailer.queued, id="sync", rerun=True)
    assert await run.result(timeout=10) == pytest.approx(time.time(), abs=2)


@virtual_time
async def test_a_repeated_request_with_an_idempotency_key_starts_no_further_run(node, mailer):
    once = node.actor(Mailer, "ann", idempotency_key="request 1")
    await (await node.launch(once.invert, 2, id="sync", rerun=True)).result()
    await (await node.launch(mailer.invert, 4, id="sync", rerun=True)).result()
    await node.launch(once.invert, 2, id="sync", rerun=True)
    assert len([run async for run in node.runs(Mailer.invert)]) == 2
