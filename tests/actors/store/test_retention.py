"""The result of a transaction whose id a user has chosen is kept for a day, in every store."""

import asyncio

import pytest

from orbit_lite import OrbitNode, TransactionInDoubt
from orbit_lite.actors.store.answers import LASTING, RESTORED_LASTING
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.store.postgres.moving import move_records
from orbit_lite.actors.store.postgres.upkeep import Upkeep
from orbit_lite.model.records import ChangeSet, NestedTransaction
from orbit_lite.testing import MemoryNode, virtual_time
from tests.actors.store.changes import ALICE, BOB, change
from tests.helpers.bank import Account

HOUR = 3_600_000
#: It looks like the ids that the library makes.
HEX = "5f" * 12


class OnDisk:
    """The store of a Raft log. It is reopened whenever time passes."""

    def __init__(self, folder):
        self._folder, self.now = folder, 0
        self._open()

    def _open(self):
        self.machine = RecordsMachine(self._folder)
        self.records = Journal(LoneLog(self.machine), self.machine, name=str(self.now), clock=lambda: self.now)

    async def wait(self, ms):
        await self.records.close()
        self.machine.close()
        self.now += ms
        self._open()
        await self.records.settle("anything")
        self.machine.flush()


class InDatabase:
    def __init__(self, records, store):
        self.records, self._store = records, store

    async def wait(self, ms):
        upkeep = Upkeep(self._store)
        await self._store.database.reader.attempt(f"UPDATE $schema.store SET clock_ms = clock_ms + {ms} RETURNING 1")
        await upkeep.probe()
        await upkeep._expire()


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def kind(request):
    return request.getfixturevalue("connect") if request.param == "PostgreSQL" else None


@pytest.fixture
async def store(kind, tmp_path):
    if kind is not None:
        yield InDatabase(*await kind())
        return
    yield (disk := OnDisk(tmp_path))
    await disk.records.close()
    disk.machine.close()


async def commit(records, id, result, actor=ALICE):
    nested = [NestedTransaction(f"in {id}", result, await records.begin(f"in {id}"))]
    await records.commit(ChangeSet([await change(records, actor)], id, result, await records.begin(id), nested))


async def known(records, *ids):
    return [id for id in ids if (await records.settle(id)).is_committed]


async def test_a_lasting_result_is_kept_for_a_day_and_no_other_is(store):
    await store.records.settle("chosen")  # an earlier abort hides nothing
    await commit(store.records, "chosen", f"5{LASTING}")
    await commit(store.records, "other", "5")
    for _ in range(8):
        await store.wait(3 * HOUR)
        assert await known(store.records, "chosen", "in chosen", "other", "in other") == ["chosen", "in chosen"]
        assert (await store.records.begin("chosen")).is_committed
    await store.wait(7 * HOUR)
    assert await known(store.records, "chosen", "in chosen") == []


async def test_a_restore_puts_the_transactions_of_its_actors_in_doubt_for_as_long(store):
    await commit(store.records, "undone", f"5{LASTING}")
    await commit(store.records, HEX, f"5{LASTING}", BOB)
    await store.records.settle(RESTORED_LASTING)
    await store.records.commit(ChangeSet([await change(store.records, ALICE, answers={RESTORED_LASTING: "null"})]))
    await store.wait(23 * HOUR)
    for id in ("undone", "in undone"):
        with pytest.raises(TransactionInDoubt, match="may have undone it"):
            await store.records.begin(id)
    for id in (HEX, f"in {HEX}"):
        assert (await store.records.begin(id)).is_committed


@pytest.mark.server
async def test_a_result_still_lasts_after_the_move_to_a_database(connect):
    machine = RecordsMachine()
    log = LoneLog(machine)
    await commit(Journal(log, machine, name="old", clock=lambda: 0), "chosen", f"5{LASTING}")
    records, store = await connect(opens=False)
    await move_records(store.database, log, machine, "group")
    await InDatabase(records, store).wait(24 * HOUR)
    assert await known(records, "chosen") == ["chosen"]


@virtual_time
async def test_outcome_knows_a_commit_after_half_an_hour():
    async with MemoryNode(actors=[Account]) as node:
        credit = node.actor(Account, "ann").credit
        await node.transact(credit, 500, id="order")
        for _ in range(30):
            await asyncio.sleep(60)
            await credit(0)
        assert (await node.outcome("order")).is_committed
        assert await node.transact(credit, 500, id="order") == await credit(0) == 500


async def test_the_ids_of_outer_and_nested_transactions_last(tmp_path):
    async def nest():
        await node.transact(credit, 1, id="inner")

    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Account]) as node:
        credit = node.actor(Account, "ann").credit
        await node.transact(credit, 1, id="outer")
        await node.transact(nest)
        for id in ("outer", "inner"):
            assert (await node.actors.transactions.recall(id)).result.endswith(LASTING)
