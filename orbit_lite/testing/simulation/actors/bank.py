"""The bank of a simulated cluster: its accounts, and what its customers do.

Each operation has a number, which every account writes into its book when the operation changes it. So the books show
what has happened, how often, and in which order. An answer says how long the books were, and so which state it saw.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any

from orbit_lite.actors import ActorContext, actor
from orbit_lite.errors import InvocationFailed

__all__ = ["ACCOUNTS", "BOOK", "KINDS", "Account", "Book", "Operation", "draw_operation", "length_in"]

ACCOUNTS = ("ann", "bob", "cat", "dan")
#: Type of the actors.
BOOK = "Account"
_SHORT = re.compile(r"short of money after (\d+) entries")


@dataclass
class Book:
    """The state of an account. entries: numbers of the operations that have changed it."""

    cents: int = 0
    entries: list[int] = field(default_factory=list)


@actor(BOOK)
class Account:
    """Each method but `read` returns the length of the book afterwards."""

    state: Book
    context: ActorContext

    async def look(self) -> int:
        return len(self.state.entries)

    async def read(self) -> Book:
        return self.state

    async def move(self, number: int, cents: int) -> int:
        if self.state.cents + cents < 0:
            raise InvocationFailed.because(f"short of money after {len(self.state.entries)} entries")
        self.state.cents += cents
        self.state.entries.append(number)
        return len(self.state.entries)

    async def gift(self, number: int, other: str, cents: int) -> list[int]:
        """Give both accounts money: two changes, and the second one follows a call."""
        theirs = await self.context.actor(Account, other).move(number, cents)
        return [await self.move(number, cents), theirs]

    async def pay(self, number: int, other: str, cents: int) -> list[int]:
        """Move money to another account in a transaction."""

        async def both() -> list[int]:
            mine = await self.move(number, -cents)
            return [mine, await self.context.actor(Account, other).move(number, cents)]

        return await self.context.transact(both)

    async def promise(self, number: int, other: str, cents: int) -> int:
        """Pay later, by a scheduled call."""
        length = await self.move(number, -cents)
        target = self.context.actor(BOOK, other)
        self.context.later("move", number, cents, to=target, after=number % 5, name=str(number))
        return length


@dataclass(slots=True)
class Operation:
    """What a customer does. accounts: the accounts involved. cents: the amount moved from the first to the second.

    begin, end: when it was asked for, and when it was answered. seen: how long the books were in the state that the
    answer tells of. is_done: whether it took effect; False: it was refused.
    """

    number: int
    kind: str
    accounts: tuple[str, ...]
    cents: int
    begin: float = 0.0
    end: float | None = None
    seen: dict[str, int] = field(default_factory=dict)
    is_done: bool = False

    @property
    def effects(self) -> dict[str, int]:
        """Return the cents that each account gets."""
        first, *others = self.accounts
        if self.kind in ("look", "audit", "search"):
            return {}
        if self.kind in ("credit", "debit"):
            return {first: self.cents if self.kind == "credit" else -self.cents}
        if self.kind in ("export", "import"):
            return {first: -self.cents if self.kind == "export" else self.cents}
        return {first: self.cents if self.kind == "gift" else -self.cents, others[0]: self.cents}

    def answered(self, result: Any) -> None:
        """Note what the result says."""
        self.is_done = True
        if result is None:
            return
        lengths = result if isinstance(result, list) else [result]
        self.seen = dict(zip(self.accounts, lengths, strict=False))

    def refused(self, message: str) -> None:
        """Note what a refusal says."""
        if (length := length_in(message)) is not None:
            self.seen = {self.accounts[0]: length}

    def __str__(self) -> str:
        return f"{self.number} {self.kind} {self.cents} {' '.join(self.accounts)}"


def length_in(message: str) -> int | None:
    """Return the length of the book in a refusal; None: there was another reason."""
    found = _SHORT.search(message)
    return None if found is None else int(found[1])


#: Operations, and how often each is drawn. An import needs another cluster, and a search indexes.
KINDS = {
    "credit": 3,
    "debit": 2,
    "look": 3,
    "gift": 1,
    "pay": 2,
    "promise": 2,
    "transfer": 4,
    "audit": 2,
    "export": 1,
    "import": 2,
    "search": 3,
}


def draw_operation(number: int, random: Random, kinds: Mapping[str, int]) -> Operation:
    """Draw what a customer does next. kinds: as KINDS."""
    kind = random.choices(tuple(kinds), tuple(kinds.values()))[0]
    count = {"audit": 3, "search": 4, "credit": 1, "debit": 1, "look": 1, "export": 1, "import": 1}.get(kind, 2)
    return Operation(number, kind, tuple(random.sample(ACCOUNTS, count)), random.randint(1, 60))
