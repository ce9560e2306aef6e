"""A load of calls with idempotency keys, each of which is repeated some seconds later. For 0.16.0 and later.

`python -m releases.keys NAME URLS` is a client. The nodes share their working directory, whose files say which work has
been interrupted before.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orbit_lite import ActorContext, InvocationFailed, OrbitClient, actor, step_key, workflow
from releases.load import PATIENCE, expect, repeat

#: How many calls of a kind lie between a call and its repeat. A node is replaced in about that time.
_LAG = 8


@dataclass
class Count:
    value: int = 0


@actor("Stock")
class Stock:
    state: Count

    async def take(self, amount: int) -> int:
        self.state.value += amount
        return self.state.value


def _is_first_time(name: str) -> bool:
    marker = Path(f"interrupted {name}")
    is_first = not marker.exists()
    marker.touch()
    return is_first


async def take_and_fail(urls: list[str], item: str) -> None:
    async with OrbitClient(urls, request_timeout=PATIENCE) as client:
        await client.actor(Stock, item, idempotency_key=f"{step_key()} {item}").take(1)
    if not Path(f"retried {item}").exists():  # noqa: ASYNC240
        raise InvocationFailed.because("the first attempt fails")


@actor("Parcel")
class Parcel:
    state: Count
    context: ActorContext

    async def ship(self, item: str, hangs_once: bool) -> int:
        self.state.value = await self.context.actor(Stock, item).take(1)
        if hangs_once and _is_first_time(item):
            await asyncio.sleep(PATIENCE)
        return self.state.value

    @workflow
    async def pack(self, urls: list[str], item: str) -> None:
        await self.context.step("take", take_and_fail, urls, item)


async def load(client: Any, name: str, urls: list[str]) -> None:
    """Take each item by a call with a key, repeat that call, and check that the item was taken once."""
    waiting: dict[str, Callable[[], Awaitable[object]]] = {}

    async def finish(item: str) -> None:
        await waiting.pop(item)()
        expect((item, await client.actor(Stock, item).take(0)), (item, 1))

    async def repeat_later(kind: str, number: int, again: Callable[[], Awaitable[object]]) -> None:
        waiting[f"{name} {kind} {number}"] = again
        if number > _LAG:
            await finish(f"{name} {kind} {number - _LAG}")

    def ship(item: str, *, hangs_once: bool) -> Any:
        return client.actor(Parcel, item, idempotency_key=item).ship(item, hangs_once)

    async def answered(number: int) -> None:
        item = f"{name} answered {number}"
        await ship(item, hangs_once=False)
        await repeat_later("answered", number, lambda: ship(item, hangs_once=False))

    async def cut_off(number: int) -> None:
        item = f"{name} cut off {number}"
        call = asyncio.create_task(ship(item, hangs_once=True))
        while not (call.done() or Path(f"interrupted {item}").exists()):  # noqa: ASYNC240
            await asyncio.wait([call], timeout=0.1)
        if not call.cancel():
            await call
        await repeat_later("cut off", number, lambda: ship(item, hangs_once=True))

    async def by_a_step(number: int) -> None:
        item = f"{name} by a step {number}"
        run = await client.launch(client.actor(Parcel, item).pack, urls, item, id="run")
        with suppress(InvocationFailed):
            await run.result(PATIENCE)

        async def retry() -> None:
            Path(f"retried {item}").touch()  # noqa: ASYNC240
            await run.retry()
            await run.result(PATIENCE)

        await repeat_later("by a step", number, retry)

    await repeat(answered, cut_off, by_a_step, pause=1)
    await asyncio.gather(*map(finish, list(waiting)))


async def main(name: str, urls: str) -> None:
    async with OrbitClient(urls.split(","), request_timeout=PATIENCE) as client:
        await load(client, name, urls.split(","))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
