"""A node does not ask for what it has just written, and is still right when that is no longer true."""

import pytest

from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.errors import CommitRefused
from orbit_lite.model import LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import SpaceChange
from tests.actors.store.changes import A_ROW, ALICE, BOB, LATE, save, then

pytestmark = pytest.mark.same_everywhere


def wake(number):
    return [LaterCall("workflow 1", ALICE, WORKFLOW, '["wake","1"]', LATE + number)]


async def wakes(journal):
    return [one.call for one in await journal.recorded(ALICE)]


async def test_a_claim_takes_two_statements_and_each_commit_one(connect, monkeypatch):
    journal, _ = await connect()
    await save(journal, BOB, spaces=A_ROW)
    statements, run = [], Connection.run

    def counted(connection, statement, **values):
        statements.append(statement)
        return run(connection, statement, **values)

    monkeypatch.setattr(Connection, "run", counted)
    monkeypatch.setattr(Connection, "last_outage", -1.0)  # on a busy machine, a slow answer counts as one
    saved = await save(journal, ALICE, spaces=A_ROW, later=wake(0))
    for number in (1, 2):
        saved = await then(journal, saved, spaces=A_ROW, later=wake(number))
    draws = [statement for statement in statements if "nextval" in statement]
    assert (len(draws), len(statements) - len(draws)) == (1, 2 + 3)
    assert await wakes(journal) == wake(2)


async def test_a_commit_sees_the_rows_and_calls_of_a_transaction_of_another_node(connect):
    (journal, _), (other, _) = await connect(), await connect()
    saved = await save(journal, ALICE, spaces={"map": SpaceChange({b"k": b"v", b"l": b"v"})}, later=wake(0))
    saved = Change(ALICE, saved.epoch, 1, 2, b"1", later=wake(1), spaces={"map": SpaceChange({b"k": None, b"m": b"v"})})
    await other.commit(ChangeSet([saved], "t", begun=other.index))
    saved = await then(journal, saved)
    await then(journal, saved, spaces=A_ROW, later=wake(2))
    assert await wakes(other) == wake(2)
    assert (await other.claim(ALICE)).spaces["map"].count == 3


async def test_a_new_actor_gets_the_calls_and_answers_that_a_deleted_one_has_left(connect):
    (journal, _), (other, _) = await connect(), await connect()
    await then(other, await save(other, ALICE, spaces=A_ROW, later=wake(0), repeated={"call": "7"}), None)
    life = await journal.claim(ALICE)
    assert life.repeated == {"call": "7"}
    await journal.commit(ChangeSet([Change(ALICE, life.epoch, 0, 1, b"1", later=wake(1))]))
    assert await wakes(other) == wake(1)


async def test_nothing_builds_on_writes_that_the_database_has_lost(connect):
    journal, store = await connect()
    run, tables = store.database.writer.run, ("records", "calls", "actor_rows")
    saved = await save(journal, ALICE, spaces=A_ROW, later=wake(0))
    for table in tables:
        await run(f"CREATE TABLE $schema.old_{table} AS SELECT * FROM $schema.{table}")
    another_row = {"map": SpaceChange({b"l": b"v"})}
    lost = await then(journal, saved, b"lost", spaces=another_row, later=wake(1))
    for table in tables:
        await run(f"DELETE FROM $schema.{table}")
        await run(f"INSERT INTO $schema.{table} SELECT * FROM $schema.old_{table}")
    with pytest.raises(CommitRefused):
        await then(journal, lost, spaces=another_row, later=wake(2))
    assert (await journal.claim(ALICE)).state == b"1"
    await save(journal, ALICE, spaces=another_row, later=wake(3))
    assert await wakes(journal) == wake(3)
    assert (await journal.claim(ALICE)).spaces["map"].count == 2


async def test_the_calls_of_a_program_keep_their_order_when_their_actor_moves(connect):
    journals = [(await connect())[0] for _ in range(2)]
    for number in range(4):
        await save(journals[number % 2], ALICE, later=[LaterCall(str(number), BOB, "ring", "[]", LATE)])
    assert [call.name for call in await wakes(journals[0])] == ["0", "1", "2", "3"]
