"""Jobs in queues, which note when their steps run."""

import asyncio

from orbit_lite import actor, workflow
from orbit_lite.actors.queues.listing import list_queues


class Seen:
    def __init__(self):
        self.starts, self.active, self.most, self.most_of_key = [], [], 0, 0

    async def work(self, key: str, seconds: float, fails: bool = False) -> None:
        self.starts.append((asyncio.get_running_loop().time(), key))
        self.active.append(key)
        self.most, self.most_of_key = max(self.most, len(self.active)), max(self.most_of_key, self.active.count(key))
        try:
            await asyncio.sleep(seconds)
        finally:
            self.active.remove(key)
        if fails:
            raise ValueError(key)

    @property
    def order(self):
        return "".join(key for _, key in self.starts)


def jobs(queue, seen, step="first"):
    @actor("Job")
    class Job:
        @workflow(queue=queue)
        async def work(self, key: str, seconds: float = 1, fails: bool = False) -> None:
            await self.context.step("work", seen.work, key, seconds, fails)

        @workflow(queue=queue)
        async def wait(self, priority: int = 0) -> int:
            await self.context.step(step, seen.work, "w", 0)
            return await self.context.wait("go", timeout="1h")

        @workflow(queue=queue)
        async def tree(self, is_direct: bool, key: str | None) -> None:
            step, other = self.context.step, self.context.actor(Job, "other")
            await asyncio.gather(
                *(step("a", other.work, "c", queue_key=key) if is_direct else step("b", other.middle) for _ in "123")
            )

        @workflow
        async def middle(self) -> None:
            await self.context.step("child", self.work, "c")

        async def many(self, keys: str) -> None:
            for key in keys:
                await self.context.launch(self.work, key, 0, id=key)

        async def go(self) -> None:
            self.context.signal("go", 7)

    return Job


async def launch(node, cls, keys, seconds=1, **options):
    return [
        await node.launch(node.actor(cls, number).work, key, seconds, queue_key=key, **options)
        for number, key in enumerate(keys)
    ]


async def finish(runs, timeout=600):
    await asyncio.gather(*(run.result(timeout) for run in runs))


async def left_in(system):
    return sum(one["depth"] + one["running"] for one in await list_queues(system._shared.records, {}))
