"""What the nodes of test_rolling.py host before the deploy."""

import os
import time
from dataclasses import dataclass, field

from orbit_lite import actor, workflow


def work(what: str, seconds: float) -> None:
    with open(os.environ["EFFECTS"], "a", encoding="ascii") as effects:
        effects.write(f"{what}\n")
    time.sleep(seconds)


@dataclass
class Gifts:
    names: list[str] = field(default_factory=list)


@actor("Customer")
class Customer:
    state: Gifts

    async def thank(self) -> None:
        self.state.names.append("thanks")

    async def gifts(self) -> list[str]:
        return self.state.names


@actor("Order")
class Order:
    @workflow
    async def fulfil(self, number: int, notify: bool = False) -> dict[str, bool]:
        await self.context.step("pack", work, f"pack {number}", 10)
        await self.context.step("thank", self.context.actor(Customer, number).thank)
        await self.context.step("ship", work, f"ship {number}", 10)
        return {"purge": False, "notify": notify, "patched": False}
