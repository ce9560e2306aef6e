"""How scripts/crash_bank.py judges the books of the accounts."""

from __future__ import annotations

from pathlib import Path
from random import Random, getrandbits

import pytest
from crash_bank import Round, crash_bank

from orbit_lite import NodeConfig, OrbitNode
from orbit_lite.testing.postgres import LocalPostgres
from tests.simulators.actors import bank
from tests.simulators.actors.bank import Book, Operation

CREDIT = Operation(1, "credit", ("ann",), 50, begin=0.0, end=1.0, seen={"ann": 1}, is_done=True)
TRANSFER = Operation(2, "transfer", ("ann", "bob"), 20, begin=2.0, end=5.0, seen={"ann": 2, "bob": 1}, is_done=True)
BOOKS = {"ann": Book(30, [1, 2]), "bob": Book(20, [2])}


def problems(*further: Operation, **books: Book) -> str:
    """Return what is wrong when both operations and further ones have happened."""
    operations = {operation.number: operation for operation in (CREDIT, TRANSFER, *further)}
    return "; ".join(Round("1", operations, {**BOOKS, **books}).problems())


def looked(ann: int, bob: int, *, begin: float = 2.0, end: float = 5.0) -> Operation:
    return Operation(3, "audit", ("ann", "bob"), 0, begin=begin, end=end, seen={"ann": ann, "bob": bob}, is_done=True)


def test_books_that_fit_the_answers_are_right() -> None:
    assert problems() == problems(looked(1, 0)) == problems(looked(2, 1)) == ""


@pytest.mark.parametrize(
    ("books", "problem"),
    [
        ({"ann": Book(80, [1, 1, 2])}, "ann has an operation twice"),
        ({"ann": Book(31, [1, 2])}, "ann has 31 cents"),
        ({"ann": Book(50, [1])}, "2 transfer 20 ann bob is only in the books of ['bob']"),
        ({"ann": Book(-20, [2])}, "1 credit 50 ann is only in the books of []"),
        ({"ann": Book(30, [2, 1])}, "no order"),
    ],
)
def test_books_with_other_entries_are_wrong(books: dict[str, Book], problem: str) -> None:
    assert problem in problems(**books)


@pytest.mark.parametrize(
    "look",
    [looked(1, 1), looked(2, 0), looked(1, 0, begin=6.0, end=7.0), looked(2, 1, begin=0.0, end=1.5)],
    ids=["half", "the other half", "an old state", "the future"],
)
def test_nobody_may_see_a_half_or_another_time(look: Operation) -> None:
    assert "no order explains" in problems(look)


def test_a_refused_operation_may_not_be_in_a_book() -> None:
    refused = Operation(3, "debit", ("bob",), 90, begin=5.0, end=6.0, seen={"bob": 1})
    assert not problems(refused)
    assert "3 debit 90 bob is only in the books" in problems(refused, bob=Book(-70, [2, 3]))


def test_an_operation_without_an_outcome_may_be_there_or_not() -> None:
    unknown = Operation(3, "credit", ("bob",), 10, begin=5.0)
    assert problems(unknown) == problems(unknown, bob=Book(30, [2, 3])) == ""


async def test_a_node_serves_the_module_of_the_bank() -> None:
    async with OrbitNode(NodeConfig(actor_modules=(bank.__name__,), port=0)) as node:
        assert await node.actor(bank.BOOK, "ann").invoke("move", 1, 50) == 1


@pytest.mark.crash
@pytest.mark.timeout(900)
async def test_the_bank_is_right_while_its_nodes_and_its_database_are_struck(
    tmp_path: Path, postgres: LocalPostgres
) -> None:
    assert await crash_bank(tmp_path, 24, Random(getrandbits(32)), postgres)
