"""A resource that the coordinator calls itself: `abort` follows each `prepare` that has begun."""

import asyncio

import pytest

from orbit_lite.errors import AddressableNotFound, ParseError, StateUnknown, TransactionAborted
from orbit_lite.model import AddressableReference, TransactionOperation
from orbit_lite.rpc import PermissionDenied
from tests.transactions.world import World


class Stock:
    """Reserves in `prepare`, and then raises `refusal`. The first `failures` calls of `abort` raise `failure`."""

    def __init__(self, refusal, *, failure=KeyError, failures=0):
        self.refusal = refusal
        self.failure = failure
        self.failures = failures
        self.reserved = set()
        self.aborts = 0

    async def prepare(self, transaction, operations):
        self.reserved.add(transaction)
        await asyncio.sleep(0.01)
        raise self.refusal("sold out")

    async def commit(self, transaction):
        raise AssertionError("it has not voted YES")

    async def abort(self, transaction):
        self.aborts += 1
        await asyncio.sleep(0.1)
        if self.aborts <= self.failures:
            raise self.failure("no such reservation")
        self.reserved.discard(transaction)


def refusal_by(stock, world, others=()):
    """Run a transaction with the stock until it has ended everywhere, and return its error."""
    errors = []

    async def story(world):
        driver = world.nodes["n1"].driver
        driver.add("stock", stock)
        targets = [AddressableReference.of(name, "x") for name in ("stock", *others)]
        with pytest.raises(TransactionAborted) as raised:
            await driver.commit([TransactionOperation("1", target, "add", 5) for target in targets])
        errors.append(raised.value)

    world.run(story)
    return errors[0]


@pytest.mark.parametrize("others", [(), ("A", "N1")], ids=["alone", "with others"])
@pytest.mark.parametrize(
    "refusal", [ValueError, StateUnknown, TransactionAborted, PermissionDenied, ParseError, AddressableNotFound]
)
def test_abort_follows_whatever_prepare_has_raised(refusal, others):
    stock = Stock(refusal)
    refusal_by(stock, World(), others)
    assert (stock.reserved, stock.aborts) == (set(), 1)


@pytest.mark.parametrize(("refusal", "is_retryable"), [(TransactionAborted, False), (ValueError, True)])
def test_only_a_no_is_final(refusal, is_retryable):
    assert refusal_by(Stock(refusal), World()).retryable is is_retryable


@pytest.mark.parametrize("failure", [KeyError, StateUnknown])
def test_after_a_no_a_failing_abort_is_tried_once_and_logged_and_the_transaction_ends(caplog, failure):
    stock = Stock(TransactionAborted, failure=failure, failures=1_000)
    refusal_by(stock, World())
    assert stock.aborts == 1
    assert any(line.startswith("stock:x did not take ABORTING") for line in caplog.messages)


def test_a_no_that_arrives_after_the_decision_gets_one_abort_too():
    stock = Stock(TransactionAborted, failures=1_000)

    async def story(world):
        driver = world.nodes["n1"].driver
        driver.add("stock", stock)
        targets = [AddressableReference.of("stock", key) for key in ("tea", "cup")]
        with pytest.raises(TransactionAborted):
            await driver.commit([TransactionOperation("1", target, "add", 5) for target in targets])

    World().run(story)
    assert stock.aborts == 2


def test_after_any_other_failure_of_prepare_abort_is_repeated_until_it_succeeds():
    stock = Stock(ValueError, failures=3)
    refusal_by(stock, World())
    assert (stock.reserved, stock.aborts) == (set(), 4)
