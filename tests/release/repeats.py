"""A program for test_repeats.py: it bills for the months in its arguments, or signals runs, and prints the outcome."""

import asyncio
import json
import ssl
import sys
from contextlib import suppress
from dataclasses import dataclass

from orbit_lite import ActorContext, OrbitClient, OrbitError, OrbitNode, actor, workflow
from orbit_lite.model import Identity, Role
from orbit_lite.security.security_config import SecurityConfig


@dataclass
class Total:
    cents: int = 0


@actor("Revenue")
class Revenue:
    state: Total

    async def add(self, cents: int) -> Total:
        self.state.cents += cents
        return self.state


@actor("Subscription")
class Subscription:
    state: Total
    context: ActorContext

    async def bill(self, month: str) -> None:
        fee = Total(10)

        async def add_fee() -> Total:
            self.state.cents += 1
            return await self.pay(fee.cents)

        await self.context.transact(self.pay, 1, id=f"{month} by a method")
        await self.context.transact(add_fee, id=f"{month} by a closure")

    async def pay(self, cents: int) -> Total:
        return await self.context.actor(Revenue, "shop").add(cents)

    @workflow
    async def trial(self, seconds: float) -> None:
        await self.context.wait("paid", timeout=seconds)

    async def confirm(self) -> None:
        self.context.signal("paid")


async def bill(node, client, months):
    """Return the revenue, to which each month adds 111."""
    tip = [100]

    async def add_tip() -> Total:
        return await client.actor(Subscription, "ann").pay(*tip)

    for month in months:
        await node.actor(Subscription, "ann").bill(month)
        await client.transact(add_tip, id=f"{month} by a client")
    return (await node.actor(Revenue, "shop").add(0)).cents


async def end_runs(node, *_):
    await node.actor(Subscription, "late").trial(0.01)
    run = await node.launch(node.actor(Subscription, "paid").trial, 1000)
    await node.actor(Subscription, "paid").confirm()
    await run.result()


async def confirm(node, *_):
    """Return the actors that accept a signal."""
    accepted = []
    for key in ("late", "paid"):
        with suppress(OrbitError):
            await node.actor(Subscription, key).confirm()
            accepted.append(key)
    return accepted


async def main(settings, verb, *months):
    security = SecurityConfig(allow=[{"actor": "Subscription"}])  # no client may call the revenue
    node = OrbitNode(
        node_id="one",
        port=0,
        data_dir="data",
        new_cluster=True,
        secure=True,
        security=security,
        authenticate=lambda token: Identity("default", token, frozenset({Role.CLIENT})),
        actors=[Revenue, Subscription],
        **json.loads(settings),
    )
    async with node:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations("data/cluster.pem")
        context.set_alpn_protocols(["h2"])
        async with OrbitClient(node.url, ssl=context, token="web") as client:
            work = {"bill": bill, "end runs": end_runs, "confirm": confirm}[verb]
            print(json.dumps(await work(node, client, months)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
