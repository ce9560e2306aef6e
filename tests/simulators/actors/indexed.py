"""A variant of the bank's account, with indexes and a durable list.

It has the same actor type as `Account`, so the two classes cannot be served from one module.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from orbit_lite.actors import actor
from orbit_lite.actors.collections.list import DurableList
from orbit_lite.actors.indexes.fields import Indexed, Unique
from tests.simulators.actors.bank import BOOK, Account, Book, Operation

_SEATS = 7


@dataclass
class IndexedBook(Book):
    """The state of an account of the simulated bank, with indexed fields.

    Attributes:
        seat: a field with a unique index. Its values come from a small range, so accounts often compete for one.
    """

    cents: Annotated[int, Indexed] = 0
    seat: Annotated[int | None, Unique] = None


@actor(BOOK)
class IndexedAccount(Account):
    """An account with indexes, which also appends each operation's number to a durable list.

    Args:
        operations: the operations of the simulation, by number.
    """

    state: IndexedBook
    ledger: DurableList[int]

    def __init__(self, operations: Mapping[int, Operation]) -> None:
        self._operations = operations

    async def move(self, number: int, cents: int) -> int:
        length = await super().move(number, cents)
        self.ledger.append(number)
        if self._operations[number].kind != "promise" and random.random() < 0.5:  # a promise must be kept
            self.state.seat = random.randrange(_SEATS)
        return length
