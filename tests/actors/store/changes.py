"""Changes of accounts, which the tests save through a journal."""

from __future__ import annotations

from typing import Any

from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.postgres.upkeep import Upkeep
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import IndexKey, SpaceChange

A_ROW = {"map": SpaceChange({b"k": b"v"})}
CITY = [IndexKey("city", b"Oslo")]


def account(key):
    return AddressableReference.of("Account", key)


ALICE, BOB = account("alice"), account("bob")


async def change(journal, actor, state=b"1", **more):
    """Claim an actor, and return its next change."""
    life = await journal.claim(actor)
    return Change(actor, life.epoch, life.version, life.version + 1, state, **more)


async def save(journal, actor, state=b"1", **more):
    await journal.commit(ChangeSet([saved := await change(journal, actor, state, **more)]))
    return saved


async def then(journal, earlier, state=b"1", **more):
    saved = Change(earlier.actor, earlier.epoch, earlier.version, earlier.version + 1, state, **more)
    await journal.commit(ChangeSet([saved]))
    return saved


async def tidy(store):
    await store.database.writer.run("UPDATE $schema.store SET expire_ms = 0")
    await Upkeep(store).tidy()


LATE = 1 << 45


async def fateful_change(journal: Journal, **more: Any) -> ChangeSet:
    return ChangeSet([await change(journal, ALICE, b"fateful", **more)])
