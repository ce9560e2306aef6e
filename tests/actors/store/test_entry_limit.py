"""An entry has as many items as its machine handles in a small part of a lease."""

import asyncio

import pytest

from orbit_lite.actors.store.entry import read_entry
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.testing import virtual_time

ACTORS = [AddressableReference.of("Account", number) for number in range(2_000)]


class SlowLog(LoneLog):
    """Blocks the loop for each item, and then waits for a distant member."""

    seconds_per_item = 0.0

    def __init__(self, machine):
        super().__init__(machine)
        self.sizes = []

    async def propose(self, machine, data, **options):
        entry = read_entry(data)
        self.sizes.append(len(entry.commits) + len(entry.claims))
        asyncio.get_running_loop().jump(self.sizes[-1] * self.seconds_per_item)
        await asyncio.sleep(0.5)
        return await super().propose(machine, data, **options)


async def sizes_of_burst(seconds_per_item):
    machine = RecordsMachine()
    log = SlowLog(machine)
    log.seconds_per_item = seconds_per_item
    journal = Journal(log, machine, name="n1/1", clock=lambda: 1)
    lives = await asyncio.gather(*map(journal.claim, ACTORS))
    changes = [Change(actor, life.epoch, 0, 1, b"{}") for actor, life in zip(ACTORS, lives, strict=True)]
    await asyncio.gather(*(journal.commit(ChangeSet([change])) for change in changes))
    await journal.close()
    assert machine.counts().records == len(ACTORS)
    return log.sizes


@pytest.mark.parametrize("seconds_per_item", [0.001, 0.005])
@virtual_time
async def test_entries_fit_the_speed_of_the_machine(seconds_per_item):
    first, *later = await sizes_of_burst(seconds_per_item)
    assert first == 128
    assert 0.15 <= max(later) * seconds_per_item <= 0.25


@virtual_time
async def test_a_slow_link_does_not_keep_entries_small():
    assert len(await sizes_of_burst(0)) <= 6
