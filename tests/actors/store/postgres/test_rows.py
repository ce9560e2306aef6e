"""Rows and indexes in a real PostgreSQL: the upgrade of the schema, races between nodes, and what the server reads."""

import asyncio
import random
import re
import uuid
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import OrbitNode
from orbit_lite.actors.store.postgres.keys import position
from orbit_lite.errors import CommitRefused, UniqueViolation
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import GetActors, GetRows, IndexKey, ScanActors, ScanIndex, ScanRows, SpaceChange
from releases import EARLIER
from tests.actors.store.changes import A_ROW, ALICE, BOB, CITY, account, change, save, then, tidy

pytestmark = pytest.mark.same_everywhere

GUIDE = Path(__file__).parents[4] / "docs/cluster/postgresql.md"


async def found(journal, question):
    [page] = await journal.read([question])
    return [one.actor for one in page.actors]


async def until_a_statement_waits(store):
    while not await store.database.reader.run("SELECT 1 FROM pg_locks WHERE NOT granted"):
        pass


def version(postgres, url):
    return int(postgres.sql(f"SELECT version FROM {url.rpartition('=')[2]}.store"))


@given(*[st.lists(st.sampled_from([0, 1, 8, 255]), max_size=18).map(bytes)] * 2)
def test_the_ids_of_entries_order_by_key_whatever_the_actor(one, other):
    assert (position("A:i", one) + b"\xf4" < position("A:i", other) + b"\0") == (one < other)


# ---------------------------------------------------------------- the upgrade


async def test_the_schema_of_the_last_release_is_upgraded_by_the_first_index_key(
    connect, postgres, database_url, monkeypatch
):
    monkeypatch.setattr("orbit_lite.actors.store.postgres.upkeep._ROWS", 2)
    dump = (EARLIER / "c440b405/postgres.sql").read_text(encoding="utf-8")
    postgres.sql(dump.replace("orbit_recorded", database_url.rpartition("=")[2]))
    journal, store = await connect()
    [before] = await journal.read([GetActors([ALICE, BOB])])
    carol = await save(journal, account("carol"))
    lacking = ScanActors("Account", ["city"])
    assert await found(journal, lacking) == [ALICE, BOB, carol.actor]
    assert await found(journal, ScanIndex("Account", "city")) == []
    assert (await journal.read([GetRows(carol.actor, carol.epoch, "map", [b"k"])]))[0].rows == [(b"k", None)]
    assert version(postgres, database_url) == 1

    await then(journal, carol, index_keys=CITY)
    assert version(postgres, database_url) == 2
    assert await journal.read([GetActors([ALICE, BOB])]) == [before]
    for _ in ("before the old actors are listed", "and afterwards"):
        assert await found(journal, lacking) == [ALICE, BOB]
        await tidy(store)
    assert await store.database.reader.run("SELECT start FROM $schema.unlisted_records") == [[b"\xff"]]
    for one in before.actors:
        await journal.commit(ChangeSet([Change(one.actor, one.epoch, one.version, one.version, index_keys=CITY)]))
    assert await found(journal, lacking) == []
    [after] = await journal.read([ScanIndex("Account", "city", limit=2)])
    assert [one.state for one in after.actors] == [one.state for one in before.actors]


@pytest.mark.parametrize("first", ["commit", "claim", "query"])
async def test_a_node_that_has_missed_the_upgrade_neither_skips_nor_spoils_anything(connect, first):
    (journal, _), (late, _) = await connect(), await connect()
    saved = await save(journal, ALICE, index_keys=CITY, spaces=A_ROW)
    if first == "commit":
        await then(late, saved)
        assert await found(journal, ScanIndex("Account", "city")) == []
        assert list((await journal.claim(ALICE)).spaces) == ["map"]
    elif first == "claim":
        assert list((await late.claim(ALICE)).spaces) == ["map"]
    else:
        assert await found(late, ScanIndex("Account", "city")) == [ALICE]


async def test_nodes_that_upgrade_at_once_all_commit(connect):
    journals = [(await connect())[0] for _ in range(3)]
    await asyncio.gather(*(save(journal, account(at), index_keys=CITY) for at, journal in enumerate(journals)))
    assert len(await found(journals[0], ScanIndex("Account", "city"))) == 3


async def test_the_upgrade_waits_for_a_member_that_lacks_the_database(postgres, database_url, tmp_path):
    def node_of(name, **settings):
        return OrbitNode(node_id=name, port=0, data_dir=tmp_path / name, secure=False, **settings)

    async with node_of("new", state=database_url) as new:
        records = new._wiring.records
        async with node_of("old", join=[new.url]):  # without `state`, it has no tag
            await new.wait_for_members(2)
            with pytest.raises(CommitRefused, match=r"needs a newer release on all members: .*old") as refusal:
                await save(records, ALICE, spaces=A_ROW)
            assert not refusal.value.retryable
            await save(records, ALICE)
            assert version(postgres, database_url) == 1
        await save(records, ALICE, spaces=A_ROW)


async def test_a_long_reader_delays_the_upgrade_but_not_other_commits(connect, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.store.postgres.database._UPGRADE_PAUSE", 0.0)
    (journal, store), (_, dump) = await connect(), await connect()
    await dump.database.writer.run("BEGIN")
    await dump.database.writer.run("SELECT count(*) FROM $schema.records")
    with pytest.raises(CommitRefused, match=r"cannot add them: .*lock timeout") as refusal:
        await save(journal, ALICE, spaces=A_ROW)
    assert refusal.value.retryable
    assert not store.problem
    await save(journal, BOB)
    await dump.database.writer.run("COMMIT")
    await save(journal, ALICE, spaces=A_ROW)


@pytest.mark.slow
async def test_a_role_that_may_not_alter_tables_goes_on_and_is_told_the_way(connect, postgres, database_url):
    await connect()
    schema, role = database_url.rpartition("=")[2], f"role_{uuid.uuid4().hex}"
    postgres.sql(
        f"CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA {schema} TO {role};"
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {role}"
    )
    journal, store = await connect(database_url.replace("postgres@", f"{role}@"))
    with pytest.raises(CommitRefused, match=r"must be owner.*Use collections and indexes") as refusal:
        await save(journal, ALICE, spaces=A_ROW)
    assert not refusal.value.retryable
    assert not store.problem
    await save(journal, BOB)

    section = GUIDE.read_text(encoding="utf-8").partition("## Use collections and indexes")[2]
    script = re.search(r"```text\n(.*?)```", section, re.DOTALL)[1]
    postgres.sql(script.replace("orbit_default", schema).replace("TO orbit;", f"TO {role};"))
    await save(journal, ALICE, spaces=A_ROW, index_keys=CITY)
    await save(journal, ALICE, None)
    await tidy(store)

    other = f"{schema}_other"
    await save((await connect(f"{database_url}_other"))[0], ALICE, spaces=A_ROW)
    columns = (
        "SELECT table_name, column_name, data_type, is_nullable, column_default FROM information_schema.columns"
        " WHERE table_schema = '{}' ORDER BY table_name, ordinal_position"
    )
    assert postgres.sql(columns.format(schema)) == postgres.sql(columns.format(other))


# ---------------------------------------------------------------- races


@pytest.mark.slow
async def test_nodes_that_race_for_unique_keys_in_any_order_have_one_winner_each_and_no_deadlock(connect, postgres):
    journals, draw = [(await connect())[0] for _ in range(4)], random.Random(1)
    deadlocks = (postgres.folder / "log").read_text(encoding="utf-8").count("deadlock detected")
    for round_ in range(10):
        claims = []
        for node, journal in enumerate(journals):
            for slug in draw.sample(range(5), 5):
                keys = [IndexKey("slug", bytes([round_, slug]), is_unique=True)]
                claims.append((journal, await change(journal, account(f"{round_} {node} {slug}"), index_keys=keys)))
        commits = [journal.commit(ChangeSet([one])) for journal, one in claims]
        results = await asyncio.gather(*commits, return_exceptions=True)
        assert {type(result) for result in results} == {type(None), UniqueViolation}
        winners = [one.index_keys[0].key for (_, one), result in zip(claims, results, strict=True) if result is None]
        assert sorted(winners) == [bytes([round_, slug]) for slug in range(5)]
    assert (postgres.folder / "log").read_text(encoding="utf-8").count("deadlock detected") == deadlocks


@pytest.mark.parametrize("was_taken", [False, True])
@pytest.mark.parametrize("is_reserved", [False, True])
async def test_a_unique_key_that_is_taken_while_a_statement_runs_is_refused(connect, was_taken, is_reserved):
    (journal, _), (rival, store) = await connect(), await connect()
    free, taken = IndexKey("slug", None), IndexKey("slug", b"x", is_unique=True)
    await then(rival, await save(rival, BOB, index_keys=[taken if was_taken else free]), index_keys=[free])
    ours = await change(journal, ALICE, index_keys=[taken])
    theirs = await change(rival, BOB, index_keys=[free, taken._replace(is_reserved=True)] if is_reserved else [taken])
    await store.database.writer.run("BEGIN")
    await rival.commit(ChangeSet([theirs]))
    commit = journal.commit(ChangeSet([ours]))
    await until_a_statement_waits(store)
    await store.database.writer.run("COMMIT")
    with pytest.raises(UniqueViolation, match="bob"):
        await commit


@pytest.mark.parametrize("second", ["change", "fill"])
async def test_a_fill_that_commits_while_a_statement_runs_is_not_overlooked(connect, second):
    (journal, _), (filler, store) = await connect(), await connect()
    await save(journal, AddressableReference.of("Other", 1), spaces=A_ROW)
    saved = await save(journal, ALICE)
    fill = Change(ALICE, saved.epoch, 1, 1, index_keys=CITY)
    await store.database.read_clock()
    await store.database.writer.run("BEGIN")
    await filler.commit(ChangeSet([fill]))
    other_fill = replace(fill, index_keys=[IndexKey("age", b"1")])
    commit = journal.commit(ChangeSet([other_fill if second == "fill" else Change(ALICE, saved.epoch, 1, 2, b"1")]))
    await until_a_statement_waits(store)
    await store.database.writer.run("COMMIT")
    await commit
    assert await found(journal, ScanIndex("Account", "city")) == [ALICE] * (second == "fill")
    assert await found(journal, ScanActors("Account", ["age", "city"])) == [ALICE] * (second == "change")
    assert (await journal.claim(ALICE)).state == b"1"


async def test_a_read_sees_all_of_a_transaction_or_nothing(connect):
    (journal, _), (reader, _) = await connect(), await connect()
    changes = [await change(journal, actor) for actor in (ALICE, BOB)]

    async def write():
        for read in range(30):
            key = bytes([read])
            edit = {"index_keys": [IndexKey("turn", key)], "spaces": {"map": SpaceChange({key: b""}, is_cleared=True)}}
            await journal.commit(
                ChangeSet([replace(one, read=read, version=read + 1, state=key, **edit) for one in changes])
            )

    writing = asyncio.create_task(write())
    while not writing.done():
        index, rows = await reader.read([ScanIndex("Account", "turn"), ScanRows(ALICE, changes[0].epoch, "map")])
        assert [(one.key, one.state) for one in index.actors] == [(key, key) for key, _ in rows.rows] * 2
    await writing


# ---------------------------------------------------------------- costs


async def test_the_longest_keys_fit_into_the_indexes(connect):
    journal, _ = await connect()
    draw = random.Random(1)
    name = "".join(map(chr, draw.choices(range(0x10000, 0x20000), k=255)))
    actor, key = AddressableReference.of("Account", name * 4), draw.randbytes(1024)
    keys = [IndexKey(name[:-1] + str(at), key, is_unique=True) for at in range(10)]
    saved = await save(journal, actor, spaces={name: SpaceChange({key: b"v"})}, index_keys=keys)
    assert await found(journal, ScanIndex("Account", keys[0].name, key)) == [actor]
    assert (await journal.read([ScanRows(actor, saved.epoch, name)]))[0].rows == [(key, b"v")]


async def test_dropped_rows_are_deleted_in_the_background_and_no_others(connect, monkeypatch):
    monkeypatch.setattr("orbit_lite.actors.store.postgres.upkeep._ROWS", 2)
    journal, store = await connect()
    full = SpaceChange({bytes([number]): b"old" for number in range(5)})
    alice = await save(journal, ALICE, spaces={"cleared": full, "trimmed": full})
    await then(journal, await save(journal, BOB, spaces={"deleted": full}), None)
    edits = {"cleared": SpaceChange({b"\1": b"new"}, is_cleared=True), "trimmed": SpaceChange(floor=b"\4")}
    await then(journal, alice, spaces=edits)
    await tidy(store)
    run = store.database.reader.run
    assert await run("SELECT substring(id FROM 17), value FROM $schema.actor_rows ORDER BY 1") == [
        [b"\1", b"new"],
        [b"\4", b"old"],
    ]
    assert await run("SELECT id FROM $schema.dropped_rows") == []


async def test_a_commit_with_rows_or_index_keys_takes_one_round_trip_and_so_does_a_read(connect, monkeypatch):
    journal, store = await connect()
    saved = await save(journal, ALICE, spaces={"list": SpaceChange({b"1": b""}, floor=b"0")}, index_keys=CITY)
    waits = []
    for connection in (store.database.writer, store.database.reader):
        wait = connection._driver.handle_messages
        monkeypatch.setattr(connection._driver, "handle_messages", lambda of, wait=wait: waits.append(wait(of)))
    await then(journal, saved, spaces={"list": SpaceChange({b"2": b""})}, index_keys=[IndexKey("city", b"Rome")])
    await asyncio.gather(*(journal.read([GetRows(ALICE, saved.epoch, "list", [key])]) for key in (b"1", b"2")))
    assert len(waits) == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_analyzed", [False, True])
async def test_plans_for_almost_empty_tables_read_few_pages_of_full_ones(connect, postgres, database_url, is_analyzed):
    journal, store = await connect()
    database, schema = store.database, database_url.rpartition("=")[2]
    if not await database.reader.run("SELECT 1 FROM pg_proc WHERE proname = 'pg_stat_force_next_flush'"):
        pytest.skip("needs PostgreSQL 15")

    def keys(slug):
        return [*CITY, IndexKey("slug", slug, is_unique=True)]

    async def pages():
        for connection in (database.writer, database.reader):
            await connection.run("SELECT pg_stat_force_next_flush()::TEXT")
        [[count]] = await database.reader.run(
            "SELECT sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)::BIGINT"
            f" FROM pg_statio_user_tables WHERE schemaname = '{schema}'"
        )
        return count

    async def work():
        """Return the most pages that one of the steps has read."""
        counts = [await pages()]

        async def step(doing):
            result = await doing
            counts.append(await pages())
            return result

        saved = await step(save(journal, ALICE, spaces=A_ROW, index_keys=keys(b"one")))
        for is_reversed in (False, True):
            options = {"limit": 3, "is_reversed": is_reversed}
            await step(journal.read([ScanRows(ALICE, saved.epoch, "map", **options)]))
            await step(journal.read([ScanIndex("Account", "city", **options)]))
            await step(journal.read([ScanActors("Account", **options), ScanActors("Account", ["city"], **options)]))
        await step(journal.read([GetRows(ALICE, saved.epoch, "map", [b"k"]), GetActors([ALICE])]))
        edits = {"map": SpaceChange({b"k": None}, is_cleared=True), "list": SpaceChange(floor=b"\xff")}
        saved = await step(then(journal, saved, spaces=edits, index_keys=keys(b"two")))
        await step(then(journal, saved, None))
        return max(later - earlier for earlier, later in pairwise(counts))

    await save(journal, BOB, spaces=A_ROW, index_keys=keys(b"bob"))
    await tidy(store)
    for table in ("records", "actor_rows", "index_entries"):
        postgres.sql(f"ALTER TABLE {schema}.{table} SET (autovacuum_enabled = off)")
        if is_analyzed:
            postgres.sql(f"VACUUM ANALYZE {schema}.{table}")
    await work()
    many = SpaceChange({number.to_bytes(200): b"" for number in range(4_000)})
    await save(journal, ALICE, spaces=dict.fromkeys(["map", "list", "other"], many), index_keys=keys(None))
    others = await asyncio.gather(*(change(journal, account(f"{n:200}"), index_keys=keys(None)) for n in range(4_000)))
    await journal.commit(ChangeSet(others))
    assert await work() < 120  # a range of 4,000 such ids has more pages
