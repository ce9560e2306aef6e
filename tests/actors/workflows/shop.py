"""A workflow with every kind of step, for nodes in other processes."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

from orbit_lite import ActorContext, actor, read_only, step_key, workflow

ROUNDS = 4


def charge(path: str) -> str:
    with Path(path).open("a") as file:
        file.write(f"{step_key()}\n")
    return step_key()


@dataclass
class Count:
    count: int = 0


@actor("Till")
class Till:
    state: Count

    async def add(self) -> None:
        self.state.count += 1

    @read_only
    async def count(self) -> int:
        return self.state.count


@actor("Order")
class Order(Till):
    context: ActorContext

    @workflow
    async def fulfil(self, path: str) -> list[str]:
        step, till, keys = self.context.step, self.context.actor(Till, self.context.key), []

        async def both() -> None:
            await self.add()
            await till.add()

        for _ in range(ROUNDS):
            keys.append(await step("charge", charge, path))
            await asyncio.gather(step("own", self.add), step("other", till.add), step("child", self.ship))
            await step("both", self.context.transact, both)
        assert await self.context.wait("approved", timeout="3d")
        return keys

    @workflow
    async def ship(self) -> None:
        await self.context.sleep(0.02)
        await self.context.step("own", self.add)

    async def approve(self) -> None:
        self.context.signal("approved")
