"""The bank's account with indexes and a list. It has the type of `Account`, so one module cannot serve both."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from orbit_lite._actors.collections.list import DurableList
from orbit_lite._actors.indexes.fields import Indexed, Unique
from orbit_lite.actors import actor
from orbit_lite.testing.simulation.actors.bank import BOOK, Account, Book, Operation

_SEATS = 7


@dataclass
class IndexedBook(Book):
    """seat: one of a few, so that accounts often ask for the same."""

    cents: Annotated[int, Indexed] = 0
    seat: Annotated[int | None, Unique] = None


@actor(BOOK)
class IndexedAccount(Account):
    """An account with indexes, whose ledger repeats its book. operations: those of the run, by number."""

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
