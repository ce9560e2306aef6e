"""What the nodes of test_postgres_faults.py host: the demo's bank, and a queue whose jobs report to one actor."""

import asyncio
from dataclasses import dataclass, field

from orbit_lite import Queue, actor, read_only, workflow
from orbit_lite.cli.demo.bank import Account

__all__ = ["Account", "Desk", "Job"]

CONCURRENCY = 4


@dataclass
class Tally:
    running: int = 0
    most_running: int = 0
    ended: list[int] = field(default_factory=list)


@actor("Desk")
class Desk:
    state: Tally

    async def begin(self) -> None:
        self.state.running += 1
        self.state.most_running = max(self.state.most_running, self.state.running)

    async def end(self, number: int) -> None:
        self.state.running -= 1
        self.state.ended.append(number)

    @read_only
    async def tally(self) -> Tally:
        return self.state


@actor("Job")
class Job:
    @workflow(queue=Queue("jobs", concurrency=CONCURRENCY))
    async def work(self, number: int) -> int:
        desk = self.context.actor(Desk, "desk")
        await self.context.step("begin", desk.begin)
        await self.context.step("work", asyncio.sleep, 0.3)
        await self.context.step("end", desk.end, number)
        return number
