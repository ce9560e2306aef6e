"""A workflow whose step runs until a file appears."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

from orbit_lite import ActorContext, actor, workflow


async def work(folder: str, name: str) -> str:
    with Path(folder, "begun").open("a", encoding="utf-8") as file:  # noqa: ASYNC230
        print(name, file=file)
    while not Path(folder, "end").exists():  # noqa: ASYNC110, ASYNC240  # another process writes it
        await asyncio.sleep(0.1)
    return name


@dataclass
class Nothing:
    pass


@actor("LongStep")
class LongStep:
    context: ActorContext
    state: Nothing

    @workflow
    async def run(self, folder: str, name: str) -> str:
        return await self.context.step("work", work, folder, name)
