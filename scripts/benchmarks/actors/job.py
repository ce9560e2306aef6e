"""The workflows that several scenarios run. They use only what every release since 0.2.0 has."""

import time

from benchmarks.actors import STEPS
from orbit_lite import ActorContext, actor, workflow

#: The CPU time of this process at each step of the latest run of `Job.tick`.
ticks: list[float] = []


async def add_one(value: int) -> int:
    return value + 1


async def note_time() -> None:
    ticks.append(time.process_time())


@actor("Job")
class Job:
    context: ActorContext

    @workflow
    async def count(self) -> int:
        value = 0
        for number in range(STEPS):
            value = await self.context.step(f"add {number}", add_one, value)
        return value

    @workflow
    async def await_approval(self) -> None:
        await self.context.wait("approved", timeout="3d")

    @workflow
    async def tick(self, length: int) -> None:
        for _ in range(length):
            await self.context.step("tick", note_time)
