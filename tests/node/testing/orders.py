"""An order that charges a payment service, rightly or wrongly."""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import dataclass
from typing import Annotated
from uuid import uuid4

import pytest

from orbit_lite import ActorContext, Indexed, actor, read_only, step_key, workflow


class Payments:
    def __init__(self):
        self.charges = {}
        self.ended = 0

    async def charge(self, cents: int) -> str:
        self.charges.setdefault(step_key(), cents)
        return "receipt"

    async def charge_without_key(self, cents: int) -> str:
        self.charges[uuid4()] = cents
        return "receipt"

    def charge_on_a_thread(self, cents: int) -> str:
        time.sleep(1 + random.random())
        self.charges.setdefault(step_key(), cents)
        return f"{uuid4()} {time.time()}"

    async def charge_slowly(self, cents: int) -> str:
        try:
            await asyncio.sleep(20)
        finally:
            self.ended += 1
        return "receipt"


@dataclass
class Purchase:
    status: Annotated[str, Indexed] = "new"
    receipt: str = ""


@actor("Order")
class Order:
    state: Purchase
    context: ActorContext

    def __init__(self, charge):
        self.charge = charge

    @workflow
    async def fulfil(self, cents: int) -> str:
        receipt = await self.context.step("charge", self.charge, cents)
        await self.context.step("paid", self.set_status, "paid", receipt)
        approved = await self.context.wait("approved", timeout="3d")
        await self.context.step("done", self.set_status, "shipped" if approved else "held", receipt)
        return receipt

    async def set_status(self, status: str, receipt: str) -> None:
        self.state.status, self.state.receipt = status, receipt
        self.context.publish(status)

    async def charge_at_once(self, cents: int) -> None:
        self.state.receipt = await self.charge(cents)

    async def approve(self) -> None:
        self.context.signal("approved", True)

    @read_only
    async def status(self) -> str:
        return self.state.status


@pytest.fixture
def payments():
    return Payments()
