"""Transactions that also change actors of the coordinator's cluster: the commit of these changes decides."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from orbit_lite.errors import CommitRefused, StateUnknown, TransactionAborted, TransactionInDoubt
from orbit_lite.model import AddressableReference, TransactionOperation
from orbit_lite.model.records import Change, ChangeSet, Life
from tests.transactions.world import World, balances

OPERATIONS = [TransactionOperation("1", AddressableReference.of(name, "x"), "add", 5) for name in "ABC"]


class Rows:
    """The records of the cluster's actors: an epoch, a version and a state for each."""

    def __init__(self) -> None:
        self.rows: dict[AddressableReference, tuple[int, int, bytes | None]] = {}
        self.claims = 0

    async def claim(self, actor: AddressableReference) -> Life:
        self.claims += 1
        _, version, state = self.rows.get(actor, (0, 0, None))
        self.rows[actor] = self.claims, version, state
        return Life(self.claims, version, state)

    async def commit(self, changes: ChangeSet) -> None:
        for change in changes.changes:
            if self.rows[change.actor][:2] != (change.epoch, change.read):
                raise CommitRefused("another life has begun")
        for change in changes.changes:
            if change.state is None:
                del self.rows[change.actor]
            else:
                self.rows[change.actor] = change.epoch, change.version, change.state


def start(world: World) -> Rows:
    """Give both nodes of the coordinator's cluster the same records."""
    rows: Any = Rows()
    for name in ("n1", "n2"):
        world.nodes[name].driver._conductor.records = rows
    return rows  # type: ignore[no-any-return]


def test_all_commit_when_the_own_changes_are_committed() -> None:
    async def story(world: World) -> None:
        rows = start(world)
        await world.nodes["n1"].driver.commit(OPERATIONS, own=lambda marker: rows.commit(ChangeSet([marker])))
        await world.settle()
        assert rows.rows == {}  # the marker is gone

    assert balances(World().run(story)) == [5, 5, 5]


def test_all_abort_when_the_own_changes_are_refused() -> None:
    async def refuse(marker: Change) -> None:
        raise CommitRefused("the account has changed")

    async def story(world: World) -> None:
        start(world)
        with pytest.raises(TransactionAborted, match="the account has changed") as caught:
            await world.nodes["n1"].driver.commit(OPERATIONS, own=refuse)
        assert caught.value.retryable

    assert balances(World().run(story)) == [0, 0, 0]


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_commit_with_an_unknown_outcome_is_looked_up(is_committed: bool) -> None:
    async def story(world: World) -> None:
        rows = start(world)

        async def commit(marker: Change) -> None:
            if is_committed:
                await rows.commit(ChangeSet([marker]))
            raise StateUnknown("nobody said whether it was committed")

        committing = world.nodes["n1"].driver.commit(OPERATIONS, own=commit)
        (result,) = await asyncio.gather(committing, return_exceptions=True)
        assert isinstance(result, TransactionAborted) is not is_committed

    assert balances(World().run(story)) == [5 * is_committed] * 3


@pytest.mark.parametrize("is_committed", [True, False])
def test_another_node_learns_from_the_records_what_a_dead_coordinator_decided(is_committed: bool) -> None:
    async def story(world: World) -> None:
        rows = start(world)
        markers = []

        async def commit(marker: Change) -> None:
            markers.append(marker)
            if is_committed:
                await rows.commit(ChangeSet([marker]))
            await world.nodes["n1"].crash(for_good=True)

        with pytest.raises(TransactionInDoubt):
            await world.nodes["n1"].driver.commit(OPERATIONS, own=commit)
        await world.settle()
        with pytest.raises((CommitRefused, KeyError)):  # the dead coordinator's commit comes too late
            await rows.commit(ChangeSet(markers))

    assert balances(World().run(story)) == [5 * is_committed] * 3
