"""A load of open runs with objects and queues, for 0.3.0 and later.

`python -m releases.couriers NAME URLS` is a client that adds this load to that of `releases.shop`.
"""

import asyncio
import secrets
import sys
from dataclasses import dataclass
from typing import Any

from orbit_lite import ActorContext, DurableList, OrbitClient, Queue, actor, workflow
from releases import shop
from releases.load import PATIENCE, expect

LEGS = ("out", "back")


@dataclass
class Letter:
    label: str


async def post(letter: Letter) -> str:
    """Return a receipt that differs each time, so that a step that runs again is noticed."""
    return f"{letter.label}:{secrets.token_hex(4)}"


class Mailbox:
    def __init__(self, label: str) -> None:
        self._label = label

    async def post(self) -> str:
        return await post(Letter(self._label))


@actor("Courier")
class Courier:
    context: ActorContext
    receipts: DurableList[str]

    async def keep(self, receipts: list[str]) -> None:
        for receipt in receipts:
            self.receipts.append(receipt)

    async def show(self) -> list[str]:
        return await self.receipts.slice(0, 100)

    async def go(self, leg: str) -> None:
        self.context.signal(leg, None)

    @workflow(queue=Queue("legs", concurrency=10_000))
    async def travel(self, leg: str) -> list[str]:
        async def closure() -> str:
            return await post(Letter(f"{leg} closure"))

        receipts = await asyncio.gather(
            self.context.step("post", post, Letter(f"{leg} dataclass")),
            self.context.step("post", closure),
            self.context.step("post", Mailbox(f"{leg} client").post),
        )
        await self.context.step("keep", self.keep, list(receipts))
        return list(receipts)

    @workflow(queue=Queue("trips", concurrency=10_000))
    async def trip(self) -> list[str]:
        receipts = []
        for leg in LEGS:
            receipts += await self.travel(leg)
            await self.context.wait(leg)
        return receipts


async def load(client: Any, name: str) -> None:
    """Let runs begin, go on and end ever further apart, so that each version replays the steps of the other."""
    runs: dict[int, Any] = {}
    labels = [f"{leg} {kind}" for leg in LEGS for kind in ("dataclass", "closure", "client")]

    def courier(number: int) -> Any:
        return client.actor(Courier, f"{name}-{number}")

    async def finish(number: int) -> None:
        for leg in LEGS:
            await courier(number).go(leg)
        receipts = await runs.pop(number).result(PATIENCE)
        expect([receipt.partition(":")[0] for receipt in receipts], labels)
        expect(await courier(number).show(), receipts)

    async def trip(number: int) -> None:
        if number % 4 == 1:
            runs[number // 4] = await client.launch(courier(number // 4).trip, id="run")
        if number % 6 == 2:
            await courier(number // 6).go(LEGS[0])
        if number % 8 == 7:
            await finish(number // 8)

    await shop.load(client, name, trip)
    await asyncio.gather(*map(finish, list(runs)))


async def main(name: str, urls: str) -> None:
    async with OrbitClient(urls.split(","), request_timeout=PATIENCE) as client:
        await load(client, name)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
