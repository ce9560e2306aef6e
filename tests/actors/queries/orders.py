"""An actor with indexes, which the tests of queries look for."""

import asyncio
from dataclasses import dataclass
from enum import Enum
from typing import Annotated

from orbit_lite import Indexed, actor, blocking


class Stage(Enum):
    OPEN = "open"
    DONE = "done"


@dataclass
class Sale:
    owner: Annotated[str, Indexed] = ""
    total: Annotated[int, Indexed] | None = None
    stage: Annotated[Stage, Indexed] = Stage.OPEN
    note: str = ""


@actor("Order")
class Order:
    state: Sale

    async def put(self, sale: Sale) -> None:
        self.state = sale

    async def add(self, amount: int) -> None:
        self.state.total += amount

    async def drop(self) -> None:
        del self.state

    async def rename_later(self, owner: str) -> None:
        async def rename():
            await asyncio.sleep(1)
            self.state.owner = owner

        self.task = asyncio.create_task(rename())

    async def siblings(self) -> list[str]:
        return [key async for key, _ in self.context.find(Order, owner=self.state.owner)]

    @blocking
    def count_in_a_thread(self) -> int:
        return asyncio.run(self.context.find(Order).count())
