"""Jobs and workflows that a deploy removes while their runs are open."""

import asyncio

from orbit_lite import Jobs, Queue

HOUR = 3_600
DAY = 24 * HOUR
mail = Queue("mail", concurrency=1)
shop = Jobs("shop")
legacy = Jobs("legacy")


@shop.job(queue=mail)
async def send(seconds: int = 0) -> str:
    await asyncio.sleep(seconds)
    return "sent"


@legacy.job(queue=mail, keep="1h")
async def digest(seconds: int) -> int:
    if seconds < 0:
        raise ValueError(seconds)
    await asyncio.sleep(seconds)
    return seconds


async def left_of(node, actor_type):
    """Return the saved actors of a type, and the scheduled calls to them."""
    kept = node._wiring.kept
    calls = [recorded.call for _, recorded in await kept.recorded(100)]
    return await kept.find(actor_type, "", 100), [call for call in calls if call.target.addressable_type == actor_type]
