"""Scheduled calls that credit an account and then fail. Only release 0.15.0 saves the calls that they have made."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from orbit_lite import ActorContext, actor

#: The lines of each account in the recording. The key also names the account's clerk, and its scheduled call.
STATEMENTS = {
    "waiting": [500],  # it has `made_calls`, and its next retry is due
    "repeating": [500],  # the same, with a next time in about 30 years
    "nested": [500],  # the same, but a called actor without state has credited and failed
    "parked": [500],  # it has `made_calls` after all its attempts
    "refunded": [-500, 500],  # it has succeeded in its retry, and left a parked call of `$check`
    "reading": [],  # it has only read the account, and has no `made_calls`
}


class MailServer:
    def __init__(self) -> None:
        self.is_down = False
        self.sent: Counter[str] = Counter()

    def send(self, kind: str) -> None:
        if self.is_down:
            raise ConnectionError("the mail server is down")
        self.sent[kind] += 1


MAIL = MailServer()
_orders: Counter[str] = Counter()


@dataclass
class Statement:
    lines: list[int] = field(default_factory=list)


@actor("Account")
class Account:
    state: Statement

    async def book(self, cents: int) -> None:
        self.state.lines.append(cents)

    async def lines(self) -> list[int]:
        return self.state.lines


@actor("Cashier")
class Cashier:
    context: ActorContext

    async def pay(self, kind: str) -> None:
        await self.context.actor(Account, kind).book(500)
        MAIL.send(kind)


@actor("Clerk")
class Clerk:
    state: Statement
    context: ActorContext

    async def plan(self, kind: str) -> None:
        self.context.later("work", kind, after=0.1, every="10000d" if kind == "repeating" else "", name=kind)

    async def work(self, kind: str) -> None:
        account = self.context.actor(Account, kind)
        if kind == "nested":
            await self.context.actor(Cashier, kind).pay(kind)
        elif kind == "refunded":
            await account.book(-500)
            _orders[kind] += 1
            if _orders[kind] == 1:
                await account.book(500)
                raise LookupError("out of stock")
        else:
            await (account.lines() if kind == "reading" else account.book(500))
            MAIL.send(kind)

    async def calls(self) -> list[tuple[str, bool, int, str]]:
        """Return the method of each scheduled call, whether it is parked, its attempts, and its problem."""
        return [(one.call.method, one.at is None, one.attempts, one.problem) for one in await self.context.recorded()]


ACTORS = [Account, Cashier, Clerk]
