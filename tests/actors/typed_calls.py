"""A program as type checkers see it: they must find each error that is marked here, and no other.

tests/docs/test_pages.py has it checked.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import timedelta
from decimal import Decimal
from typing import Any, assert_type
from uuid import uuid4

from orbit_lite import ActorContext, BlockingClient, DurableDict, DurableList, OrbitClient, OrbitNode, actor, blocking
from orbit_lite.actors import ActorRef


@actor("Account")
class Account:
    context: ActorContext

    async def debit(self, amount: Decimal, note: str = "") -> Decimal:
        return await self.context.actor(Account, "bank").debit(amount)

    @blocking
    def statement(self, year: int) -> str:
        return str(year)

    async def history(self) -> AsyncIterator[int]:
        yield 1


async def calls(node: OrbitNode, client: OrbitClient, context: ActorContext) -> None:
    for account in (
        node.actor(Account, "alice"),
        client.actor(Account, "alice", timeout=1.5),
        context.actor(Account),
    ):
        assert_type(account, Account)
        assert_type(await account.debit(Decimal(5), note="x"), Decimal)
        async for entry in account.history():
            assert_type(entry, int)
        assert_type(await account.statement(year=2026), str)
        await account.statement("x")  # type: ignore[arg-type]
        await account.debit("x")  # type: ignore[arg-type]
        await account.debit()  # type: ignore[call-arg]
        await account.credit(5)  # type: ignore[attr-defined]
    assert_type(node.actor("Account", "alice"), ActorRef)
    node.actor("Account", "alice", timeout=5)  # type: ignore[call-overload]
    node.actor(5)  # type: ignore[call-overload]
    context.later("debit", Decimal(5), to=context.actor(Account, "bob"), after=timedelta(days=1), every="90s")
    await client.transact(node.actor(Account, "alice", timeout="5s").debit, Decimal(5), "x", id=uuid4())


def blocking_calls(orbit: BlockingClient) -> None:
    BlockingClient("localhost:50051", request_timeout="5s")
    BlockingClient(timeout=5)  # type: ignore[call-arg]
    assert_type(orbit.run(lambda client: client.actor(Account, "alice", idempotency_key="k").statement(2026)), str)
    orbit.run(lambda client: client.actor(Account, "alice").debit("x"))  # type: ignore[arg-type]
    assert_type(orbit.transact(len, "abc", id=7), int)
    assert_type(orbit.outcome(7).is_committed, bool)
    orbit.launch(orbit.actor(Account, "alice").debit, Decimal(5), id=7).result()
    orbit.events(orbit.actor(Account), since=1)  # type: ignore[call-arg]


@actor("Chat")
class Chat:
    messages: DurableList[Decimal]
    posts: DurableDict[str, int] = DurableDict(saved_as="counts")

    async def use(self) -> None:
        self.posts["ada"] = await self.posts.get("ada", 0) + 1
        assert_type(self.messages.append(Decimal(1)), int)
        assert_type(await self.messages[-1], Decimal)
        assert_type(await self.messages.slice(0, 50), list[Decimal])
        assert_type(await self.messages[-10:], list[Decimal])
        assert_type(await self.posts.get("ada"), int | None)
        assert_type(await self.posts.pop("ada", None), int | None)
        assert_type(await self.posts.items(prefix="a", limit=10), list[tuple[str, int]])
        async for position, message in self.messages.items(reverse=True):
            assert_type((position, message), tuple[int, Decimal])
        async for key in self.posts:
            assert_type(key, str)
        self.messages.extend([Decimal(len(self.messages))])
        self.messages, self.posts = [], {}

        self.messages.append("text")  # type: ignore[arg-type]
        self.posts[1] = 1  # type: ignore[index]
        self.posts["ada"] += 1  # type: ignore[operator]
        self.posts.get("ada")  # type: ignore[unused-coroutine]
        await self.posts.keys(start=1)  # type: ignore[arg-type]
        len(self.posts)  # type: ignore[arg-type]
        _ = "ada" in self.posts  # type: ignore[operator]
        for _ in self.messages:  # type: ignore[attr-defined]
            pass


async def steps(context: ActorContext, untyped: Any) -> None:
    async def charge(cents: int, note: str = "") -> str:
        return f"{cents} {note}"

    def weigh(grams: int) -> float:
        return grams

    assert_type(await context.step("a", charge, 5, retries=1, retry_if=lambda error: error.args), str)
    assert_type(await context.step("a", weigh, 5), float)
    assert_type(await context.step("a", context.transact, charge, 5), str)
    assert_type(await (await context.launch(charge, 5, id=1)).result(), str)
    assert_type(await context.step("a", charge, 5, note="x"), str)
    assert_type(await context.step("a", weigh, grams=5), float)
    assert_type(await context.step("a", context.transact, charge, cents=5, retries=1, backoff=2), str)
    assert_type(await context.step("a", charge, untyped), str)
    assert_type(await context.step("a", charge, untyped, retries=1), str)
    assert_type(await context.step("a", weigh, untyped, retries=1), float)
    assert_type(await (await context.launch(charge, untyped, id=1)).result(), str)
    assert_type(await context.step("a", charge, 5, note="x", retries=1), str)
    assert_type(await context.step("a", weigh, grams=5, timeout="1s"), float)
    assert_type(await context.step("a", context.transact, charge, 5, note="x"), str)
    assert_type(await (await context.launch(charge, cents=5)).result(), str)
    assert_type(await (await context.launch(charge, cents=5, id=context.run_id)).result(), str)
    await context.step("a", charge, 5, retrys=1)  # type: ignore[call-arg]
    await context.step("a", charge, 5, note=1)  # type: ignore[arg-type]
    await context.step("a", charge, "5")  # type: ignore[call-overload]
    await context.step("a", weigh, "5")  # type: ignore[call-overload]
    await context.launch(charge, 5, 6)  # type: ignore[call-overload]
