from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.layers import Recent
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.store.postgres.moving import _copy, move_records, open_store
from orbit_lite.errors import CommitRefused, StateUnavailable, UniqueViolation
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet, Life
from orbit_lite.model.rows import IndexKey, ScanActors, ScanIndex, ScanRows, SpaceChange
from tests.actors.store.changes import ALICE

if TYPE_CHECKING:
    pass


class Dying(RecordsMachine):
    dies = True

    def export(self) -> Iterator[Recent]:
        for batch in super().export():
            yield batch
            if self.dies:
                raise StateUnavailable("killed")


async def test_nobody_uses_records_that_are_moved_in_part_and_a_late_copy_changes_nothing(connect) -> None:
    machine = Dying()
    log = LoneLog(machine)
    old, (new, store) = Journal(log, machine, name="old", clock=lambda: 0), await connect(opens=False)
    epoch = (await old.claim(ALICE)).epoch
    await old.commit(ChangeSet([Change(ALICE, epoch, 0, 1, b"1", {"c1": "7"}, {"c2": "8"})]))
    with pytest.raises(StateUnavailable, match="killed"):
        await move_records(store.database, log, machine, "group")
    with pytest.raises(StateUnavailable, match="not finished copying"):
        await open_store(store.database)
    with pytest.raises(CommitRefused, match="has moved its records"):
        await old.commit(ChangeSet([Change(ALICE, epoch, 1, 2, b"2")]))

    machine.dies = False
    await move_records(store.database, log, machine, "group")
    life = await new.claim(ALICE)
    assert life == Life(life.epoch, 1, b"1", {"c2": "8"})
    assert await new.answer(ALICE, "c1") == "7"

    await new.commit(ChangeSet([Change(ALICE, life.epoch, 1, 2, None)]))
    await _copy(store.database, machine)
    assert (await new.claim(ALICE)).state is None


async def test_rows_and_indexes_move_with_their_records(connect) -> None:
    machine = RecordsMachine()
    log = LoneLog(machine)
    old, (new, store) = Journal(log, machine, name="old", clock=lambda: 0), await connect(opens=False)
    plain, keys = AddressableReference.of("Account", "plain"), [IndexKey("slug", b"x", is_unique=True)]
    epoch, rows = (await old.claim(ALICE)).epoch, {b"1": b"one", b"2": b"two"}
    spaces = {"map": SpaceChange(rows), "list": SpaceChange(rows, floor=b"2", header=b"end")}
    await old.commit(ChangeSet([Change(ALICE, epoch, 0, 1, b"1", spaces=spaces, index_keys=keys)]))
    other = Change(plain, (await old.claim(plain)).epoch, 0, 1, b"2")
    await old.commit(ChangeSet([other]))
    life = await old.claim(ALICE)
    questions = [ScanRows(ALICE, life.epoch, name) for name in spaces]
    questions += [ScanIndex("Account", "slug", with_keys=True), ScanActors("Account", ["slug"]), ScanActors("Account")]
    pages = await old.read(questions)

    await move_records(store.database, log, machine, "group")
    assert await new.read(questions) == pages
    assert replace(await new.claim(ALICE), epoch=life.epoch) == life
    with pytest.raises(UniqueViolation):
        await new.commit(ChangeSet([replace(other, read=1, version=2, index_keys=keys)]))
