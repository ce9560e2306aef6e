"""A program as type checkers see it: they must find each error that is marked here, and no other.

tests/docs/test_pages.py has it checked.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import timedelta
from decimal import Decimal
from typing import assert_type
from uuid import uuid4

from orbit_lite import ActorContext, OrbitClient, OrbitNode, actor, blocking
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
