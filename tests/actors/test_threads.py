"""A backlog of steps takes no thread from callers, and uses up no time limit."""

import asyncio
import threading

import pytest

from orbit_lite import InvocationFailed, actor, blocking, workflow
from orbit_lite.actors import threads
from orbit_lite.testing import MemoryCluster, MemoryNode
from tests.actors.busy_threads import skip

pytestmark = [pytest.mark.pypy, pytest.mark.quick]

PLACES = 16


@actor("Video")
class Video:
    def __init__(self, gate):
        self.gate = gate

    @workflow
    async def process(self, how: str, is_slow: bool, seconds: float) -> None:
        other = self.context.actor(Video, f"beside {self.context.key}")
        work = {"function": self.gate.hold, "own": self.convert, "other": other.convert}[how]
        await self.context.step("convert", work, is_slow, timeout=seconds)

    async def plan(self, is_slow: bool) -> None:
        self.context.later("convert", is_slow, after=0)

    @blocking
    def convert(self, is_slow: bool) -> None:
        self.gate.hold(is_slow)


class Gate(threading.Event):
    def hold(self, is_slow: bool) -> None:
        if is_slow:
            self.wait()


@pytest.fixture
async def node():
    async with MemoryNode() as node:
        node.gate = Gate()
        node.register(Video, gate=node.gate)
        yield node
        node.gate.set()
        await asyncio.gather(*(job.done for job in node.system._shared.threads._started))


async def launch(node, keys, *args):
    return [await node.launch(node.actor(Video, key).process, *args) for key in keys]


@pytest.mark.parametrize("how", ["function", "own", "other"])
async def test_steps_wait_for_their_own_threads_without_timing_out(node, monkeypatch, how):
    slow = await launch(node, range(PLACES), how, True, 200)
    await skip(monkeypatch, 1)
    quick = await launch(node, ["quick"], how, False, 20)
    await skip(monkeypatch, 100)
    await node.actor(Video, "caller").convert(False)
    assert len(node.system._shared.threads.calls) == PLACES
    node.gate.set()
    assert [await run.result() for run in slow + quick] == [None] * (PLACES + 1)


async def test_steps_that_hang_time_out_and_leave_their_places(node, monkeypatch):
    hanging = await launch(node, range(PLACES + 1), "function", True, 10)
    await skip(monkeypatch, 15)
    assert [await run.status() for run in hanging] == ["failed"] * PLACES + ["running"]
    await skip(monkeypatch, 6)
    with pytest.raises(InvocationFailed, match="did not end in 10 s"):
        await hanging[-1].result(0)


async def test_a_scheduled_call_uses_up_no_attempt_while_it_waits_for_a_thread(node, monkeypatch):
    await launch(node, range(PLACES), "own", True, 200)
    await skip(monkeypatch, 1)
    await node.actor(Video, "quick").plan(False)
    await skip(monkeypatch, 100)
    [waiting] = [one for _, one in await node._wiring.kept.recorded(100) if one.call.method == "convert"]
    assert waiting.attempts == 0


@pytest.mark.real_loop
def test_a_step_does_not_time_out_while_its_call_waits_for_a_thread_on_another_node(monkeypatch):
    cluster = MemoryCluster(2)
    cluster.register(Video, gate=Gate())

    async def scene():
        held = []
        with monkeypatch.context() as patch:
            patch.setattr(threads.Threads, "_dispatch", lambda *pool: held.append(pool))
            runs = await launch(cluster, range(8), "other", False, 2)
            await asyncio.sleep(6)
        for pool, places, *_ in held:
            pool._dispatch(places)
        assert [await run.result() for run in runs] == [None] * 8

    cluster.play(scene())
