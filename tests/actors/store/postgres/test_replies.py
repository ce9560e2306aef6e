"""The round trips and bytes of a store follow the size of its data, and no statement grows without a limit."""

import asyncio
import random

import pytest

from orbit_lite.actors.store.dump import parts_of
from orbit_lite.model import LaterCall
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import GetActors, IndexKey, SpaceChange
from orbit_proto.orbit import lite
from tests.actors.store.changes import A_ROW, ALICE, BOB, LATE, account, save

pytestmark = pytest.mark.same_everywhere

#: Two megabytes and one more state, in hexadecimal.
LARGEST_REPLY = 5_000_000


@pytest.mark.parametrize("spaces", [{}, A_ROW], ids=["schema 1", "schema 2"])
async def test_large_states_come_in_limited_replies_and_are_not_sent_back(link, connect, spaces):
    writer, _ = await connect()
    states = {account(str(number)): bytes([number]) * 300_000 for number in range(16)}
    await asyncio.gather(*(save(writer, actor, state, spaces=spaces) for actor, state in states.items()))
    journal, _ = await connect(link.url)

    lives = await asyncio.gather(*map(journal.claim, states))
    assert [life.state for life in lives] == [*states.values()]
    pages = await asyncio.gather(*(journal.read([GetActors([actor])]) for actor in states))
    assert [(page.actors[0].epoch, page.actors[0].state) for [page] in pages] == [
        (life.epoch, life.state) for life in lives
    ]
    assert link.to_server.carried < 50_000
    assert max(link.replies) < LARGEST_REPLY


async def test_filling_an_index_does_not_send_the_state_back(link, connect):
    saved = await save((await connect())[0], ALICE, b"1" * 300_000)
    journal, _ = await connect(link.url)
    keys = (IndexKey("city", b"Oslo"),)
    await journal.commit(ChangeSet([Change(ALICE, saved.epoch, 1, 1, index_keys=keys)]))
    life = await journal.claim(ALICE)
    assert (life.state, life.index_keys) == (saved.state, keys)
    assert link.to_server.carried < 50_000


async def test_a_failed_attempt_does_not_send_the_arguments_of_its_call_back(link, connect):
    later = [LaterCall(str(number), BOB, "ring", f'["{str(number) * 300_000}"]', LATE) for number in range(2)]
    await save((await connect())[0], ALICE, later=later)
    journal, store = await connect(link.url)
    numbers = [call.number for _, call in await store.read(lambda state: state.calls_at(LATE, 2))]
    for problem in ("é" * 500, "short"):
        updates = [lite.RecordedCallUpdate(number, LATE, at_ms=LATE + 1, problem=problem) for number in numbers]
        await asyncio.gather(*map(journal.update, updates))
        recorded = await journal.recorded(ALICE)
        assert [(one.call, one.at, one.problem) for one in recorded] == [(call, LATE + 1, problem) for call in later]
    assert link.to_server.carried < 100_000


async def test_large_scheduled_calls_come_in_limited_replies(link, connect):
    names = [str(number) for number in range(12)]
    later = [LaterCall(name, BOB, "ring", f'["{"x" * 300_000}"]', LATE) for name in names]
    await save((await connect())[0], ALICE, later=later)
    _, store = await connect(link.url)
    for question in (lambda state: state.calls_at(LATE, 11), lambda state: state.calls_after((1, 0), 11)[0]):
        assert [call.name for _, call in await store.read(question)] == names[:11]
    assert max(link.replies) < LARGEST_REPLY


async def test_a_transaction_reads_all_its_records_at_once(link, connect):
    writer, _ = await connect()
    saved = await asyncio.gather(*(save(writer, account(str(number)), spaces=A_ROW) for number in range(50)))
    journal, _ = await connect(link.url)
    link.replies.clear()
    changes = [Change(change.actor, change.epoch, 1, 2, b"2", spaces=A_ROW) for change in saved]
    await journal.commit(ChangeSet(changes, "transfer", begun=journal.index))
    assert len(link.replies) <= 4


async def test_a_snapshot_has_every_row_wherever_its_replies_end(link, connect):
    draw = random.Random(1)
    shapes = [(0, 0), (1, 1), (3, 10)] * 30 + [(999, 1), (1_000, 1), (2_001, 1), (8, 300_000), (7, 300_000), (1, 1)]
    draw.shuffle(shapes)
    expected = {}
    for number, (count, size) in enumerate(shapes):
        rows = {key.to_bytes(2): draw.randbytes(size) for key in range(count)}
        expected.setdefault(account(str(number // 3)), {})[f"space{number}"] = rows
    writer, _ = await connect()
    for actor, spaces in expected.items():
        await save(writer, actor, spaces={name: SpaceChange(rows, header=b"1") for name, rows in spaces.items()})
    _, store = await connect(link.url)

    def read_all():
        found = {}
        with store._snapshot() as snapshot:
            link.replies.clear()
            for part in parts_of(snapshot):
                for name, space in part.spaces.items():
                    found.setdefault(part.actor, {}).setdefault(name, {}).update(space.rows)
        return found

    assert await asyncio.to_thread(read_all) == expected
    assert len(link.replies) <= 15
    assert max(link.replies) < LARGEST_REPLY
