"""A node whose threads are all busy with steps, and time that passes meanwhile."""

import asyncio
import threading
from contextlib import suppress

from orbit_lite import OrbitNode, actor, workflow
from orbit_lite.actors import threads

THREADS = 16
STEPS = 40


class Mailer:
    def __init__(self):
        self.begun = []
        self.release = threading.Event()

    def send(self, number: int) -> None:
        self.begun.append(number)
        self.release.wait(60)


@actor("Campaign")
class Campaign:
    def __init__(self, mailer):
        self.mailer = mailer

    @workflow
    async def send(self, number: int) -> None:
        await self.context.step("send", self.mailer.send, number)

    @workflow
    async def steps(self) -> None:
        await asyncio.gather(*map(self.send, range(STEPS)))

    @workflow
    async def children(self) -> None:
        children = [self.context.actor(Campaign, number).send for number in range(STEPS)]
        await asyncio.gather(*(self.context.step("child", child, 0) for child in children))

    @workflow
    async def timeout(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                alarm = asyncio.create_task(self.context.wait("stop"))
                alarm.add_done_callback(lambda _: limit.reschedule(0))
                await self.steps()
        await self.context.step("clean up on a thread", int)

    @workflow
    async def group(self) -> None:
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                for number in range(STEPS):
                    group.create_task(self.send(number))
                await self.context.wait("stop")
                raise ValueError

    @workflow
    async def shielded(self) -> None:
        await asyncio.shield(self.steps())

    async def stop(self) -> None:
        self.context.signal("stop")


def node_with(mailer, **settings):
    node = OrbitNode(port=0, **settings)
    node.register(Campaign, mailer=mailer)
    return node


async def until_threads(node, *, working=None, waiting):
    async with asyncio.timeout(20):
        while True:
            now_working, now_waiting = (sample.value for sample in node.actors._shared.threads.samples())
            if now_waiting == waiting and working in (None, now_working):
                return
            await asyncio.sleep(0.005)


async def fill_threads(node, method):
    run = await node.launch(getattr(node.actor(Campaign, "all"), method), id="run")
    await until_threads(node, working=THREADS, waiting=STEPS - THREADS)
    return run


async def skip(monkeypatch, seconds):
    """Let virtual time pass although threads work."""
    with monkeypatch.context() as patch:
        patch.setattr(threads.pool.busy_loops, "values", tuple)
        await asyncio.sleep(seconds)
