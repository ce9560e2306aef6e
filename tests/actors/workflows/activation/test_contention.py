"""When runs keep waiting behind a method step of one actor, one line of the log says so."""

import asyncio

import pytest

from orbit_lite import Queue, actor, workflow
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@actor("Mailer")
class Mailer:
    @workflow(queue=Queue("mail", concurrency=5))
    async def queued(self, seconds: float) -> None:
        await self.context.step("deliver", self._deliver, seconds)

    @workflow
    async def plain(self, seconds: float) -> None:
        await self.context.step("deliver", self._deliver, seconds)

    @workflow(queue=Queue("mail", concurrency=5))
    async def parallel(self, seconds: float) -> None:
        await self.context.step("deliver", asyncio.sleep, seconds)
        await self.context.step("count", self._deliver, 0)

    @workflow
    async def alone(self, seconds: float) -> None:
        for _ in range(5):
            await self.context.step("deliver", self._deliver, seconds)

    async def _deliver(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


@pytest.mark.parametrize("method", ["queued", "plain"])
@pytest.mark.parametrize("is_at_once", [False, True], ids=["one launch after another", "all at once"])
@virtual_time
async def test_one_line_names_the_method_and_the_parallel_form(caplog, method, is_at_once):
    async with MemoryNode(actors=[Mailer]) as node:
        for key in "ab":
            launches = [node.launch(getattr(node.actor(Mailer, key), method), 0.2) for _ in range(10)]
            runs = await asyncio.gather(*launches) if is_at_once else [await launch for launch in launches]
            await asyncio.gather(*(run.result() for run in runs))
    [line] = caplog.messages
    assert line.startswith("runs of Mailer:a keep waiting behind the step 'deliver': `self._deliver` is a method")
    assert line.endswith("in parallel: `await self.context.step('deliver', deliver, …)`")


@pytest.mark.slow
@virtual_time
async def test_runs_that_do_not_keep_waiting_get_no_line(caplog):
    async with MemoryNode(actors=[Mailer]) as node:
        mailer = node.actor(Mailer, "a")
        await asyncio.gather(*(mailer.parallel(1) for _ in range(20)))
        await asyncio.gather(*(node.actor(Mailer, key).queued(1) for key in range(20)))
        await mailer.alone(30)
        for _ in range(3):
            await asyncio.gather(mailer.plain(2), mailer.plain(2))
            await asyncio.sleep(600)
    assert caplog.messages == []
