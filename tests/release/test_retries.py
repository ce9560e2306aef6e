"""Scheduled calls that release 0.15.0 has saved with `made_calls`, or as `$check`, open and credit nobody again."""

import asyncio
from collections import Counter

import pytest

from orbit_lite import AddressableReference, OrbitNode
from releases.clerks import ACTORS, MAIL, STATEMENTS, Account, Clerk


@pytest.fixture
async def node(files_of, monkeypatch):
    monkeypatch.setattr(MAIL, "sent", Counter())
    data_dir = files_of("4d2c1fbf", "retries") / "retries"
    async with OrbitNode(node_id="one", port=0, data_dir=data_dir, actors=ACTORS) as node:
        yield node


async def settled(node, kind):
    """Return a clerk's scheduled calls, once its call has succeeded or says that it is not retried."""
    while True:
        calls = await node.actor(Clerk, kind).calls()
        if all(problem == "" or "not retried" in problem for *_, problem in calls):
            return calls
        await asyncio.sleep(0.02)


@pytest.mark.parametrize("kind", ["waiting", "nested", "repeating", "parked"])
async def test_a_call_that_has_credited_ends_or_stops_without_a_second_credit(kind, node):
    if kind == "parked":
        await node._wiring.kept.retry(AddressableReference.of("Clerk", kind), kind)
    calls = await settled(node, kind)
    assert await node.actor(Account, kind).lines() == STATEMENTS[kind]
    assert MAIL.sent[kind] == 1 or calls[0][3]
    if kind == "repeating":
        assert [is_parked for _, is_parked, *_ in calls] == [False]


async def test_a_call_that_has_only_read_is_retried(node):
    assert await settled(node, "reading") == []
    assert MAIL.sent["reading"] == 1


async def test_a_parked_check_stays_listed_with_its_problem(node):
    [(method, is_parked, _, problem)] = await node.actor(Clerk, "refunded").calls()
    assert (method, is_parked) == ("$check", True)
    assert problem
    assert await node.actor(Account, "refunded").lines() == STATEMENTS["refunded"]
