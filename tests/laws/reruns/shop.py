"""A node whose code books payments, and fails or waits for its kill. `python -c "import shop; shop.main()" OPTIONS`.

Each piece of work has a name, `HOST SHAPE`, and books on the account of that name. It learns from files in the current
folder whether the node has crashed, and leaves files there. The actors without new names also run on the last release.
"""

import asyncio
import json
import os
import sys
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path

import orbit_lite
from orbit_lite import ActorContext, BlockingClient, Jobs, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.actors import ActorConfig

PAYMENTS = [1, 2, 3]
jobs = Jobs("shop")
nodes = []
retryable = getattr(orbit_lite, "retryable", lambda function: function)


@dataclass
class Statement:
    lines: list[int] = field(default_factory=list)


@actor("Account")
class Account:
    state: Statement

    async def book(self, cents: int, at: float = 0) -> int:
        self.state.lines.append(cents)
        return len(self.state.lines)

    async def lines(self) -> list[int]:
        return self.state.lines


def has_crashed():
    return Path("crashed").exists()


async def await_kill(name):
    if not has_crashed():
        Path(f"waits {name}").touch()  # noqa: ASYNC240
        if name.startswith(("thread", "worker")):
            threading.Event().wait()
        await asyncio.Event().wait()


def fail_once(name):
    if not Path(f"failed {name}").exists():
        Path(f"failed {name}").touch()
        raise ConnectionError("the mail server is down")


async def settle(access, name):
    """Book the payments, with a crash after the second. Return the results, and also leave them in a file."""
    shape = name.split()[1]
    results = []
    for cents in PAYMENTS[1:] if shape in ("left", "keyed") and has_crashed() else PAYMENTS:
        account = access.actor(Account, name, idempotency_key=cents if shape == "keyed" else None)
        if shape == "transacted":
            results.append(await access.transact(account.book, cents))
        else:
            at = time.time() if shape == "timed" else orbit_lite.due_time().timestamp() if shape == "due" else 0
            results.append(await account.book(cents, at))
        if cents == PAYMENTS[1]:
            await await_kill(name)
    Path(f"results {name}").write_text(json.dumps(results), encoding="utf-8")  # noqa: ASYNC240
    return results


@jobs.job(retries=3, backoff=0.01)
async def settle_job(name: str) -> list[int]:
    return await settle(nodes[0], name)


@jobs.job(retries=3, backoff=0.01)
async def settle_client(name: str) -> list[int]:
    async with OrbitClient(os.environ["SHOP_URL"]) as client:
        return await settle(client, name)


class Unblocked:
    """Lets `settle` use a `BlockingClient`, from a coroutine that no event loop runs."""

    def __init__(self, inner):
        self.inner = inner

    def actor(self, *args, **options):
        return Unblocked(self.inner.actor(*args, **options))

    async def book(self, *args):
        return self.inner.book(*args)


def settle_blocking(name: str) -> list[int]:
    try:
        settle(Unblocked(BlockingClient(os.environ["SHOP_URL"])), name).send(None)
    except StopIteration as end:
        return end.value


@jobs.job(retries=3, backoff=0.01)
def settle_thread(name: str) -> list[int]:
    return settle_blocking(name)


@jobs.job(retries=3, backoff=0.01, subprocess=True)
def settle_worker(name: str) -> list[int]:
    return settle_blocking(name)


@actor("Service", invocation_timeout=170)
class Service:
    context: ActorContext

    async def settle(self, name: str) -> list[int]:
        return await settle(self.context, name)

    async def pay(self, name: str) -> None:
        await self.context.actor(Account, name).book(1)
        fail_once(name)


@actor("Cashier", invocation_timeout=170)
class Cashier:
    state: Statement
    context: ActorContext

    async def plan(self, method: str, name: str) -> None:
        if method == "service":
            self.context.later("settle", name, name="work", to=self.context.actor(Service, name))
        else:
            self.context.later(method, name, name="work")

    async def calls(self) -> list[tuple[bool, str]]:
        """Return for each scheduled call whether it is parked, and its problem."""
        return [(call.at is None, call.problem) for call in await self.context.recorded()]

    async def settle(self, name: str) -> list[int]:
        return await settle(self.context, name)

    async def settle_through(self, name: str) -> None:
        await self.context.actor(Service, name).settle(name)

    @workflow
    async def in_method_step(self, name: str) -> list[int]:
        return await self.context.step("settle", self.settle, name, retries=3, backoff=0.01)

    @workflow
    async def in_function_step(self, name: str) -> list[int]:
        return await self.context.step("settle", settle, self.context, name, retries=3, backoff=0.01)

    async def fail(self, name: str) -> None:
        """Do what the name's shape says, fail once, and book 2."""
        account = self.context.actor(Account, name)
        match name.split()[1]:
            case "read":
                await account.lines()
            case "outbox":
                self.context.later("book", 2, to=account)
            case "call":
                await account.book(1)
            case "callee":
                await self.context.actor(Service, name).pay(name)
            case "transaction":
                await self.context.transact(account.book, 1)
        fail_once(name)
        await account.book(2)

    @retryable
    async def fail_harmlessly(self, name: str) -> None:
        await self.fail(name)


async def serve(options):
    os.environ["SHOP_URL"] = f"http://127.0.0.1:{options['port']}"
    config = ActorConfig(subprocesses=10)  # each job keeps its worker until the kill
    async with OrbitNode(
        node_id="one", actors=[Account, Service, Cashier, jobs], actor_system=config, **options
    ) as node:
        nodes.append(node)
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)


def main():
    asyncio.run(serve(json.loads(sys.argv[1])))
