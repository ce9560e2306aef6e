"""What the recorded accounts of `releases.bank` must hold."""

import asyncio
from dataclasses import replace
from decimal import Decimal

from releases import bank, kinds
from releases.bank import DAY, Account, Book
from releases.kinds import Collector


def exactly(example):
    """Return a text that tells 1 from 1.0. The sets are sorted, since on PyPy their order is that of insertion."""
    return repr(replace(example, sets=[(type(items), sorted(items)) for items in example.sets]))


async def check_accounts(caller):
    """Check states, the result of a transaction's id, and scheduled calls: one became due while no node ran."""

    def account(name):
        return caller.actor(Account, name)

    entries = [bank.Entry(DAY, Decimal("100.50")), bank.Entry(DAY, Decimal("-40.25"))]
    assert await caller.transact(bank.transfer, caller, "alice", "bob", Decimal("40.25"), id="rent") == "40.25"
    assert await account("alice").show() == Book(Decimal("60.25"), entries)
    while await account("alice").promises():  # noqa: ASYNC110  # no event tells it
        await asyncio.sleep(0.02)
    assert await account("carol").book(Decimal(1)) == 8
    assert await account("bob").promises() == 1
    assert exactly(await caller.actor(Collector, "all").show()) == exactly(kinds.example())
