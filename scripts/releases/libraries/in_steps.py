"""The libraries in steps, for 0.2.0 and later. There is one run for each way to pay, and it pays in three rounds.

`begin` leaves the runs open after their second round. `finish` retries or resumes those that need it, and ends all.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import tenacity
from sqlalchemy import orm

from orbit_lite import ActorContext, OrbitNode, actor, workflow
from releases.libraries import payments
from releases.libraries.payments import CENTS, Charge, Invoice, Payment
from releases.load import PATIENCE

ROUNDS = (1, 2, 3)
client = payments.http_client()


@dataclass
class Progress:
    rounds: int = 0


@actor("Payer")
class Payer:
    """Each method `_pay_by_WAY` makes one round, and returns its receipts."""

    state: Progress
    context: ActorContext

    def __init__(self) -> None:
        self.repository = payments.Repository()
        self.lazy_client = payments.LazyClient(client)

    async def count_round(self) -> None:
        self.state.rounds += 1

    async def rounds(self) -> int:
        return self.state.rounds

    async def allow(self, number: int) -> None:
        self.context.signal(f"round {number}", None)

    @workflow
    async def pay(self, way: str) -> list[str]:
        receipts = []
        for number in ROUNDS:
            await self.context.wait(f"round {number}")
            receipts += await getattr(self, f"_pay_by_{way}")(f"{way} {number}")
            await self.context.step("count", self.count_round)
        return receipts

    async def _pay_by_engine(self, label: str) -> list[str]:
        return [await self.context.step("pay", payments.insert, payments.engine, label)]

    async def _pay_by_session(self, label: str) -> list[str]:
        def add(session: orm.Session) -> str:
            return payments.save_in(session, Payment(label=label))

        with orm.Session(payments.engine) as session:
            return [await self.context.step("pay", add, session)]

    async def _pay_by_repository(self, label: str) -> list[str]:
        return [await self.context.step("pay", self.repository.add, label)]

    async def _pay_by_orm_row(self, label: str) -> list[str]:
        return [await self.context.step("pay", payments.save, Payment(label=label))]

    async def _pay_by_sqlmodel_row(self, label: str) -> list[str]:
        invoice = Invoice(label=label)
        return [await self.context.step("pay", payments.save, invoice)]

    async def _pay_by_temporary_sqlmodel_row(self, label: str) -> list[str]:
        return [await self.context.step("pay", payments.save, Invoice(label=label))]

    async def _pay_by_pydantic_model(self, label: str) -> list[str]:
        booked = await self.context.step("pay", payments.submit, client, Charge(label=label, cents=CENTS))
        return [booked.receipt]

    async def _pay_by_http_client(self, label: str) -> list[str]:
        async with payments.http_client() as new_client:
            return [await self.context.step("pay", payments.post, new_client, label)]

    async def _pay_by_lazy_client(self, label: str) -> list[str]:
        rent = await self.context.step("rent", self.lazy_client.pay, "rent")
        power = await self.context.step("power", self.lazy_client.pay, "power")
        return [rent, power]

    async def _pay_by_retrying_function(self, label: str) -> list[str]:
        return [await self.context.step("pay", payments.post_with_retries, client, label)]

    async def _pay_by_retrying_loop(self, label: str) -> list[str]:
        attempts = tenacity.AsyncRetrying(
            stop=tenacity.stop_after_attempt(2),
            wait=tenacity.wait_random(0.01, 0.02),
            retry=tenacity.retry_if_exception_type(httpx.HTTPError),
        )
        async for attempt in attempts:
            with attempt:
                receipt = await self.context.step("pay", payments.post, client, label, "/busy")
        return [receipt]


WAYS = [name.removeprefix("_pay_by_") for name in vars(Payer) if name.startswith("_pay_by_")]


async def play_round(payer: Any, run: Any, number: int) -> Any:
    """Allow a round, and return the run's status once it waits for the next round or has stopped."""
    await payer.allow(number)
    async with asyncio.timeout(PATIENCE):
        while True:
            rounds = await payer.rounds()
            status = await run.status()
            if status in ("completed", "failed", "paused") or (status == "waiting" and rounds >= number):
                return status
            await asyncio.sleep(0.05)


async def advance(node: Any, way: str, number: int) -> str:
    """Launch the run unless it exists, and return its status after a round."""
    payer = node.actor(Payer, way)
    run = await node.launch(payer.pay, way, id="run")
    return str(await play_round(payer, run, number))


async def finish(node: Any, way: str) -> Any:
    """Return the run's receipts, or why it has not completed."""
    payer = node.actor(Payer, way)
    run = node.get_run(payer.pay, "run")
    status = await run.status()
    if status == "failed":
        await run.retry()
    elif status == "paused":
        await run.resume()
    for number in ROUNDS:
        status = await play_round(payer, run, number)
    if status != "completed":
        return f"{status}: {status.problem}"
    return await run.result()


async def on_new_node(work: Callable[..., Awaitable[Any]], *arguments: int) -> dict[str, Any]:
    """Start the node, which has to replay every run, and return the outcome of the work for each way."""
    async with OrbitNode(node_id="one", port=0, data_dir=Path("node"), actors=[Payer]) as node:
        outcomes = await asyncio.gather(*(work(node, way, *arguments) for way in WAYS))
    return dict(zip(WAYS, outcomes, strict=True))


async def main(phase: str) -> None:
    payments.create_tables()
    async with client:
        if phase == "begin":
            for number in ROUNDS[:-1]:
                outcomes = await on_new_node(advance, number)
        else:
            outcomes = await on_new_node(finish)
    print(json.dumps(outcomes))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
