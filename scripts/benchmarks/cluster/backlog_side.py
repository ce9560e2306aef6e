"""The actors that the nodes of the scenario `backlog` host."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from orbit_lite import ActorContext, actor, read_only, workflow


@dataclass
class Shelf:
    reserved: int = 0
    shipped: int = 0
    is_slow: bool = False


@actor("Stock")
class Stock:
    state: Shelf

    async def set_slow(self, is_slow: bool) -> None:
        self.state.is_slow = is_slow

    async def reserve(self) -> None:
        if self.state.is_slow:
            await asyncio.sleep(1)
        self.state.reserved += 1

    async def ship(self) -> None:
        self.state.shipped += 1

    @read_only
    async def shipped(self) -> int:
        return self.state.shipped


async def charge() -> None:
    await asyncio.sleep(0.02)


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def fulfil(self, product: int) -> None:
        stock = self.context.actor(Stock, product)
        await self.context.step("reserve", stock.reserve)
        await self.context.step("charge", charge)
        await self.context.step("ship", stock.ship)
