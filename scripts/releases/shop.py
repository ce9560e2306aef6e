"""Collections, indexes, events and runs, for 0.2.0 and later. `python -m releases.shop NAME URLS` is a client."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any

from orbit_lite import ActorContext, DurableDict, DurableList, Indexed, OrbitClient, Unique, actor, workflow
from releases.bank import ACTORS, DAY, Entry
from releases.load import PATIENCE, expect, repeat


@dataclass
class Sale:
    buyer: Annotated[str, Indexed] = ""
    total: Annotated[int, Indexed] = 0
    invoice: Annotated[str | None, Unique] = None


@actor("Order")
class Order:
    state: Sale
    context: ActorContext

    async def place(self, buyer: str, total: int, invoice: str | None) -> None:
        self.state = Sale(buyer, total, invoice)

    async def add(self, amount: int) -> int:
        self.state.total += amount
        return self.state.total

    async def approve(self, amount: int) -> None:
        self.context.signal("approved", amount)

    @workflow
    async def fulfil(self) -> list[int]:
        first = await self.context.step("add", self.add, 1)
        return [first, await self.context.step("add", self.add, await self.context.wait("approved"))]


@actor("Till", events=Entry)
class Till:
    context: ActorContext
    entries: DurableList[Entry]
    labels: DurableDict[str, str]

    async def ring(self, amount: int) -> int:
        self.context.publish(entry(amount))
        return self.entries.append(entry(amount))

    async def label(self, name: str, text: str | None) -> None:
        if text is None:
            del self.labels[name]
        else:
            self.labels[name] = text

    async def show(self) -> tuple[list[Entry], dict[str, str]]:
        return await self.entries.slice(0, 1000), dict(await self.labels.items(limit=100))


def entry(amount: int) -> Entry:
    return Entry(DAY, Decimal(amount))


async def events(caller: Any, key: str, count: int, **options: Any) -> list[tuple[str, Entry]]:
    """Return the first events of a till, with their cursors."""
    async with caller.events(caller.actor(Till, key), **options) as stream:
        return [await anext(stream) for _ in range(count)]


async def stock(node: Any) -> None:
    """Save what a recording has of these actors. The till "notes" has what only the recorder knows."""
    for key, *sale in (("a", "ann", 120, "2020-1"), ("b", "ann", 80, None), (7, "bob", 100, "2020-2")):
        await node.actor(Order, key).place(*sale)
    for amount in (1, 2, 3):
        await node.actor(Till, "main", idempotency_key=f"ring-{amount}").ring(amount)
    for name, text in (("é", "kept"), ("gone", "soon"), ("gone", None)):
        await node.actor(Till, "main").label(name, text)
    [(cursor, _)] = await events(node, "main", 1)
    await node.actor(Till, "notes").label("cursor", cursor)


async def load(client: Any, name: str, *more_steps: Callable[[int], Awaitable[None]]) -> None:
    """Use the actors whose keys begin with `name`, and check that each has what was acknowledged, exactly once."""
    rung: dict[str, list[Entry]] = {}
    runs: dict[int, Any] = {}

    async def collection(number: int) -> None:
        entries = rung.setdefault(key := f"{name}-{number % ACTORS}", [])
        expect(await client.actor(Till, key).ring(number), len(entries))
        entries.append(entry(number))

    async def event(number: int) -> None:
        await client.actor(Till, name).ring(number)
        expect((await anext(subscription))[1], entry(number))

    async def query(number: int) -> None:
        await client.actor(Order, f"{name}-{number}").place(name, number, f"{name}-{number}")
        expect(await client.find(Order, buyer=name).count(), number)

    async def finish(number: int) -> None:
        await client.actor(Order, f"{name}-run-{number}").approve(number)
        expect(await runs.pop(number).result(), [1, 1 + number])

    async def run(number: int) -> None:
        runs[number] = await client.launch(client.actor(Order, f"{name}-run-{number}").fulfil, id="run")
        if number % 2 == 0:  # so runs stay open for ever more restarts
            await finish(number // 2)

    async with client.events(client.actor(Till, name)) as subscription:
        await repeat(collection, event, query, run, *more_steps, pause=0.4)
    await asyncio.gather(*map(finish, list(runs)))
    for key, entries in rung.items():
        expect((await client.actor(Till, key).show())[0], entries)
        expect([published for _, published in await events(client, key, len(entries))], entries)


async def main(name: str, urls: str) -> None:
    async with OrbitClient(urls.split(","), request_timeout=PATIENCE) as client:
        await load(client, name)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
