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

ACCOUNTS = ("ann", "bob", "cat", "dan")
#: Type of the actors.
BOOK = "Account"
_SHORT = re.compile(r"short of money after (\d+) entries")


@dataclass
class Book:
    """The state of an account of the simulated bank.

    Attributes:
        entries: the operations that have changed the account, in order. Each is given by its `Operation.number`.
    """

    cents: int = 0
    entries: list[int] = field(default_factory=list)


@actor(BOOK)
class Account:
    """An account of the simulated bank.

    An account's state (its `Book`) has one entry for each operation that has changed the account. Each method except
    `read` returns the resulting number of entries, for each account that the method involves.
    """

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
        """Add `cents` to the account `other` by a call, and then to this account, without a transaction."""
        theirs = await self.context.actor(Account, other).move(number, cents)
        return [await self.move(number, cents), theirs]

    async def pay(self, number: int, other: str, cents: int) -> list[int]:
        """Move money to another account in a transaction."""

        async def both() -> list[int]:
            mine = await self.move(number, -cents)
            return [mine, await self.context.actor(Account, other).move(number, cents)]

        return await self.context.transact(both)

    async def promise(self, number: int, other: str, cents: int) -> int:
        """Take `cents` from this account now, and schedule a call that adds them to the account `other`."""
        length = await self.move(number, -cents)
        target = self.context.actor(BOOK, other)
        self.context.later("move", number, cents, to=target, after=number % 5, name=str(number))
        return length


@dataclass(slots=True)
class Operation:
    """One request of a customer of the simulated bank, and its outcome.

    Attributes:
        accounts: the accounts involved.
        cents: the amount moved from the first account to the second.
        begin: when the customer asked.
        end: when the customer got the answer.
        seen: for each account, how many operations had changed it, according to the answer.
        is_done: whether the operation took effect. False if it was refused.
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
        """The cents by which this operation changes each account's balance. A withdrawal is negative."""
        first, *others = self.accounts
        if self.kind in ("look", "audit", "search"):
            return {}
        if self.kind in ("credit", "debit"):
            return {first: self.cents if self.kind == "credit" else -self.cents}
        if self.kind in ("export", "import"):
            return {first: -self.cents if self.kind == "export" else self.cents}
        return {first: self.cents if self.kind == "gift" else -self.cents, others[0]: self.cents}

    def answered(self, result: Any) -> None:
        """Record that the operation took effect.

        `result` says how many operations have changed each account. These counts are stored in `seen`.
        """
        self.is_done = True
        if result is None:
            return
        lengths = result if isinstance(result, list) else [result]
        self.seen = dict(zip(self.accounts, lengths, strict=False))

    def refused(self, message: str) -> None:
        """Record that the bank has refused this operation with the error text `message`.

        If the account was short of money, the text says how many operations had changed the account. That count is
        stored in `seen`.
        """
        if (length := length_in(message)) is not None:
            self.seen = {self.accounts[0]: length}

    def __str__(self) -> str:
        return f"{self.number} {self.kind} {self.cents} {' '.join(self.accounts)}"


def length_in(message: str) -> int | None:
    """Return N from an account's error "short of money after N entries", or None for any other message."""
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
    """Draw a customer's next operation.

    Args:
        kinds: the weight of each kind of operation, as in `KINDS`.
    """
    kind = random.choices(tuple(kinds), tuple(kinds.values()))[0]
    count = {"audit": 3, "search": 4, "credit": 1, "debit": 1, "look": 1, "export": 1, "import": 1}.get(kind, 2)
    return Operation(number, kind, tuple(random.sample(ACCOUNTS, count)), random.randint(1, 60))
