"""The journal over the log of a lone node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.store import journal as journal_module
from orbit_lite.actors.store.entry import FIRST_PACKED, Entry, read_entry
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.errors import CommitRefused, DrainingError, ParseError, StateUnknown
from orbit_lite.model import AddressableReference, LaterCall, Outcome
from orbit_lite.model.records import Change, ChangeSet, NestedTransaction
from orbit_lite.model.rows import IndexKey, ScanRows, SpaceChange
from orbit_lite.raft import NotLeader, ProposalLost
from orbit_lite.raft.core.errors import MachineMissing
from orbit_lite.testing import virtual_time
from orbit_proto.orbit import lite

pytestmark = pytest.mark.quick

ALICE = AddressableReference.of("Account", "alice")
BOB = AddressableReference.of("Account", 7)


@pytest.fixture
async def journal() -> AsyncIterator[Journal]:
    machine = RecordsMachine()
    journal = Journal(LoneLog(machine), machine, name="n1/1", clock=lambda: 0)
    yield journal
    await journal.close()
    machine.close()


def change(
    actor: AddressableReference, epoch: int, read: int, state: bytes | None, answers: Mapping[str, str] | None = None
) -> Change:
    return Change(actor, epoch, read, read + 1, state, answers or {})


async def test_the_next_life_finds_what_the_last_one_committed(journal: Journal) -> None:
    life = await journal.claim(ALICE)
    assert (life.version, life.state) == (0, None)
    for read in range(5):
        await journal.commit(ChangeSet([change(ALICE, life.epoch, read, b"%d" % read)]))
    following = await journal.claim(ALICE)
    assert (following.version, following.state) == (5, b"4")
    assert following.epoch > life.epoch


async def test_changes_of_one_actor_that_wait_together_become_one_entry(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    before = journal.index
    commits = [
        journal.commit(ChangeSet([change(ALICE, epoch, read, b"%d" % read, {f"c-{read}": str(read)})]))
        for read in range(5)
    ]
    await asyncio.gather(*commits)
    assert journal.index == before + 1
    assert [await journal.answer(ALICE, f"c-{read}") for read in range(6)] == ["0", "1", "2", "3", "4", None]


async def test_a_clear_stays_when_a_later_change_joins_it(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    spaces = SpaceChange({b"old": b""}), SpaceChange(is_cleared=True), SpaceChange({b"new": b""})
    first, *rest = [
        ChangeSet([replace(change(ALICE, epoch, read, b"{}"), spaces={"posts": space})])
        for read, space in enumerate(spaces)
    ]
    await journal.commit(first)
    await asyncio.gather(*map(journal.commit, rest))
    [page] = await journal.read([ScanRows(ALICE, epoch, "posts")])
    assert page.rows == [(b"new", b"")]


async def test_a_change_of_an_earlier_life_is_refused(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    await journal.claim(ALICE)
    with pytest.raises(CommitRefused, match="another life"):
        await journal.commit(ChangeSet([change(ALICE, epoch, 0, b"late")]))
    assert (await journal.claim(ALICE)).state is None


async def test_a_transaction_changes_all_its_actors_or_none(journal: Journal) -> None:
    alice, bob = await asyncio.gather(journal.claim(ALICE), journal.claim(BOB))
    both = ChangeSet([change(ALICE, alice.epoch, 0, b"a"), change(BOB, bob.epoch, 1, b"b")], "t1", "5", journal.index)
    with pytest.raises(CommitRefused, match="version 0, not 1"):
        await journal.commit(both)
    assert await journal.recall("t1") is None
    assert (await journal.claim(ALICE)).state is None


async def test_a_transaction_that_was_settled_never_commits(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    attempt = ChangeSet([change(ALICE, epoch, 0, b"a")], "t1", "5", journal.index)
    assert await journal.settle("t1") == Outcome(is_committed=False)
    with pytest.raises(CommitRefused, match="aborted"):
        await journal.commit(attempt)
    await journal.commit(ChangeSet(attempt.changes, "t1", "5", journal.index))  # another attempt may
    assert await journal.settle("t1") == await journal.recall("t1") == Outcome(is_committed=True, result="5")


class FlakyLog(LoneLog):
    """lost: so many more entries are applied, and their replies get lost. refused: so many are not applied."""

    lost = refused = 0

    async def propose(self, machine: str, data: bytes, *, timeout: float | None = None) -> bytes:
        if self.refused:
            self.refused -= 1
            raise NotLeader("nobody leads")
        reply = await super().propose(machine, data)
        if self.lost:
            self.lost -= 1
            raise ProposalLost("the leader changed")
        return reply


@pytest.fixture
async def flaky(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Journal, FlakyLog]]:
    monkeypatch.setattr(journal_module, "_PAUSE", 0.0)
    machine = RecordsMachine()
    log = FlakyLog(machine)
    journal = Journal(log, machine, name="n1/1", clock=lambda: 0)
    yield journal, log
    await journal.close()
    machine.close()


async def test_a_commit_whose_reply_got_lost_counts_once(flaky: tuple[Journal, FlakyLog]) -> None:
    journal, log = flaky
    epoch = (await journal.claim(ALICE)).epoch
    log.lost, log.refused = 2, 1
    await journal.commit(ChangeSet([change(ALICE, epoch, 0, b"one")]))
    await journal.commit(ChangeSet([change(ALICE, epoch, 1, b"two")]))
    assert ((await journal.claim(ALICE)).version, log.lost) == (2, 0)


async def test_later_changes_fail_with_one_that_nobody_knows_of(
    flaky: tuple[Journal, FlakyLog], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal_module, "_PATIENCE", 0.0)
    journal, log = flaky
    epoch = (await journal.claim(ALICE)).epoch
    log.lost = 1
    first = journal.commit(ChangeSet([change(ALICE, epoch, 0, b"one")], "t1"))
    second = journal.commit(ChangeSet([change(ALICE, epoch, 1, b"two")], "t2"))
    both = await asyncio.gather(first, second, return_exceptions=True)
    assert [type(error) for error in both] == [StateUnknown, StateUnknown]  # they shared an entry
    assert await journal.recall("t2") == Outcome(is_committed=True)


async def test_a_change_that_is_too_large_is_refused_alone(journal: Journal) -> None:
    alice, bob = await asyncio.gather(journal.claim(ALICE), journal.claim(BOB))
    large = journal.commit(ChangeSet([change(ALICE, alice.epoch, 0, b"x" * (1 << 21))]))
    small = journal.commit(ChangeSet([change(BOB, bob.epoch, 0, b"x")]))
    with pytest.raises(CommitRefused, match="at most") as caught:
        await large
    assert not caught.value.retryable
    await small


async def test_what_waits_at_the_end_is_refused(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    await journal.close()
    with pytest.raises(CommitRefused, match="shutting down"):
        await journal.commit(ChangeSet([change(ALICE, epoch, 0, b"late")]))
    with pytest.raises(DrainingError):
        await journal.claim(ALICE)


async def test_a_change_that_has_no_bytes_is_refused_alone(journal: Journal) -> None:
    alice, bob = await asyncio.gather(journal.claim(ALICE), journal.claim(BOB))
    call = LaterCall("remind", BOB, "remind", "[]", due=1 << 70)
    wrong = journal.commit(ChangeSet([Change(ALICE, alice.epoch, 0, 1, b"", later=[call])]))
    right = journal.commit(ChangeSet([change(BOB, bob.epoch, 0, b"x")]))
    with pytest.raises(CommitRefused, match="outside the range"):
        await wrong
    await right


async def test_questions_that_wait_together_share_entries_as_far_as_they_fit(journal: Journal) -> None:
    names = [f"{number}-{'x' * 10_000}" for number in range(200)]
    before = journal.index
    outcomes = await asyncio.gather(*map(journal.settle, names))
    assert (outcomes, journal.index - before) == ([Outcome(is_committed=False)] * 200, 2)
    with pytest.raises(ParseError, match="at most"):
        await journal.settle("x" * 20_000)


async def test_a_stopped_node_says_so_when_it_is_asked_for_an_outcome(journal: Journal) -> None:
    await journal.close()
    with pytest.raises(DrainingError, match="has stopped"):
        await journal.recall("order-1")


class MixedLog(LoneLog):
    """Answers a question for version 2 with `answer`. entries: all others."""

    _is_private = False

    def __init__(self, machine: RecordsMachine) -> None:
        super().__init__(machine)
        self.answer: asyncio.Future[bytes] = asyncio.Future()
        self.entries: list[Entry] = []
        self.asked: list[int] = []

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        if version >= FIRST_PACKED:
            raise MachineMissing("n2 is down")
        if version > 1:
            self.asked.append(version)
            return await self.answer
        self.entries.append(read_entry(data))
        return await super().propose(machine, data)


@pytest.mark.parametrize("novelty", ["nested", "large", "rows", "index"])
@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_only_a_commit_of_a_newer_version_depends_on_the_members(is_upgraded: bool, novelty: str) -> None:
    machine = RecordsMachine()
    log = MixedLog(machine)
    journal = Journal(log, machine, name="n1/1", clock=lambda: 0)
    alice, bob = await journal.claim(ALICE), await journal.claim(BOB)
    older = journal.commit(ChangeSet([change(ALICE, alice.epoch, 0, b"0")]))
    plain = change(ALICE, alice.epoch, 1, b"1")
    changes, version = {
        "nested": (ChangeSet([plain], "t", nested=[NestedTransaction("n", "", 0)]), 2),
        "large": (ChangeSet([plain], "t", "1" * 2_000_000), 2),
        "rows": (ChangeSet([replace(plain, spaces={"map": SpaceChange({b"k": b"v"})})]), 3),
        "index": (ChangeSet([replace(plain, index_keys=[IndexKey("city", b"x")])]), 3),
    }[novelty]
    newer = journal.commit(changes)
    following = journal.commit(ChangeSet([change(ALICE, alice.epoch, 2, b"2")]))
    await older
    await journal.commit(ChangeSet([change(BOB, bob.epoch, 0, b"1")]))
    await journal.settle("other", is_final=True)
    if is_upgraded:
        log.answer.set_result(b"")
        await asyncio.gather(newer, following)
    else:
        log.answer.set_exception(MachineMissing("n2 has no state machine 'actors.v2'"))
        with pytest.raises(CommitRefused, match=r"needs a newer release on all members.*n2") as refusal:
            await newer
        assert not refusal.value.retryable
        with pytest.raises(CommitRefused, match=r"has version 1|needs a newer release"):
            await following
    assert log.asked == [version]
    assert {entry.version for entry in log.entries} == ({1, version} if is_upgraded else {1})
    await journal.close()


@pytest.mark.parametrize("place", ["entry", "part", "move", "update", "commit", "nested", "change", "call", "space"])
def test_a_node_stops_at_a_field_that_it_does_not_know(place: str) -> None:
    call, nested = lite.RecordedCall(name="n"), lite.NestedTransaction("n")
    changed, update, move = lite.RecordChange(later=[call]), lite.RecordedCallUpdate(1), lite.RecordsMove("s")
    commit = lite.RecordsCommit([changed], nested=[nested])
    entry = lite.RecordsEntry("j", 1, commits=[commit], updates=[update], move=move, part=lite.RecordsPart(1))
    parts = {"entry": entry, "move": move, "update": update, "commit": commit, "nested": nested, "call": call}
    changed.spaces = [lite.SpaceChange("map")]
    parts |= {"part": entry.part, "space": changed.spaces[0]}
    parts.get(place, changed)._unknown_fields = b"\xf8\x01\x01"  # field 31
    with pytest.raises(ParseError, match="fields that this version does not know"):
        RecordsMachine().apply(1, bytes(entry))


def test_a_node_stops_at_an_entry_of_a_newer_version() -> None:
    with pytest.raises(ParseError, match="its version is 6"):
        RecordsMachine().apply(1, bytes(lite.RecordsEntry("j", 1, version=6)))


async def test_a_final_abort_that_a_lagging_node_has_not_applied_does_not_end_a_later_transaction() -> None:
    machine = RecordsMachine()
    other = Journal(LoneLog(machine), machine, name="n2/1", clock=lambda: 0)

    async def catch_up(_: float) -> None:
        await other.settle("t", is_final=True)

    journal = Journal(LoneLog(machine), machine, name="n1/1", clock=lambda: 0, read=catch_up)
    first = await journal.begin("t")
    assert await journal.begin("t", first) == first == machine.applied_index == 1


ROOM = 1_000
_TEXTS = st.builds(lambda letter, count: letter * count, st.sampled_from("xé😀"), st.integers(0, 70))


class SmallLog(LoneLog):
    """Takes entries of version 1 with at most ROOM bytes."""

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        assert len(data) <= ROOM
        assert version == 1
        return await super().propose(machine, data)


@given(st.lists(st.tuples(st.integers(0, 600), st.sampled_from(["answers", "repeated", "later", "cancelled"]), _TEXTS)))
def test_changes_that_fit_alone_commit_however_many_wait_together(calls: list[tuple[int, str, str]]) -> None:
    async def run() -> None:
        machine = RecordsMachine()
        journal = Journal(SmallLog(machine), machine, name="n1/1", clock=lambda: 0, max_bytes=ROOM)
        epoch, commits = (await journal.claim(ALICE)).epoch, []
        for read, (size, kind, text) in enumerate(calls):
            more = {"later": [LaterCall(str(read), BOB, "ring", text, 1)], "cancelled": [f"-{text}"]}
            one = replace(change(ALICE, epoch, read, b"x" * size), **{kind: more.get(kind, {str(read): text})})
            commits.append(journal.commit(ChangeSet([one])))
        await asyncio.wait_for(asyncio.gather(*commits), 30)
        scheduled = {one.call.name: one.call.arguments for one in await journal.recorded(ALICE)}
        for read, (_, kind, text) in enumerate(calls):
            kept = scheduled.get(str(read)) if kind == "later" else await journal.answer(ALICE, str(read))
            assert kept == (None if kind == "cancelled" else text)
        machine.close()

    asyncio.run(run())


async def test_a_change_that_cannot_be_written_does_not_fail_the_one_before_it(journal: Journal) -> None:
    epoch = (await journal.claim(ALICE)).epoch
    right = journal.commit(ChangeSet([change(ALICE, epoch, 0, b"1")]))
    with pytest.raises(CommitRefused):
        await journal.commit(ChangeSet([change(ALICE, epoch, 1, b"2", {"call": "\ud800"})]))
    await right


class PartsLog(LoneLog):
    """Moves to a new machine before each entry, by a restart or by a snapshot. fails_at: the part that gets lost."""

    def __init__(self, folder: Path, fails_at: int | None = None) -> None:
        super().__init__(RecordsMachine(folder))
        self.folder, self.fails_at = folder, fails_at

    async def propose(self, machine: str, data: bytes, *, version: int = 1, timeout: float | None = None) -> bytes:
        old = self._machine
        if old.applied_index % 2:
            old.close()
            self._machine = RecordsMachine(self.folder)
        else:
            self.folder /= "next"
            self._machine = RecordsMachine(self.folder)
            self._machine.restore_pieces(*old.snapshot())
            old.close()
        reply = await super().propose(machine, data)
        if (part := read_entry(data).part) and part[0] == self.fails_at:
            self.fails_at = None
            raise ProposalLost("the leader changed", retryable=False)
        return reply

    def rows(self) -> dict[str, bytes | None]:
        batches = list(self._machine.export())
        assert not any(batch.rows for batch in batches), "parts are left"
        return {actor: row[2] for batch in batches for actor, row in batch.records.items() if row}


@pytest.mark.parametrize("end", ["commit", "retry", "forget", "move"])
async def test_parts_outlive_restarts_and_snapshots_and_take_effect_together(tmp_path: Path, end: str) -> None:
    log, store, now = PartsLog(tmp_path, None if end == "commit" else 2), RecordsMachine(), 0
    journal, other = (Journal(log, store, name=name, clock=lambda: now, max_bytes=ROOM) for name in "ab")
    await log.propose("actors", bytes(lite.RecordsEntry("c", 1, claims=["Account:s:alice", "Account:l:7"])))
    large = ChangeSet([change(ALICE, 1, 0, b"a" * 900), change(BOB, 1, 0, b"b" * 900)], "t")
    if end != "commit":
        with pytest.raises(CommitRefused, match="nothing has changed") as refusal:
            await journal.commit(large)
        assert refusal.value.retryable
    if end == "forget":
        now = 4 * SPAN_MS
        await other.settle("any")
    elif end == "move":
        await log.propose("actors", bytes(lite.RecordsEntry(move=lite.RecordsMove("database"))))
    if end in ("forget", "move"):
        assert log.rows() == {"Account:s:alice": None, "Account:l:7": None}
    else:
        await journal.commit(large)
        assert log.rows() == {"Account:s:alice": b"a" * 900, "Account:l:7": b"b" * 900}
    log._machine.close()
    store.close()


async def test_commits_of_other_actors_pass_one_that_travels_in_parts(journal: Journal) -> None:
    alice, bob = await journal.claim(ALICE), await journal.claim(BOB)
    order: list[str] = []
    large = asyncio.ensure_future(journal.commit(ChangeSet([change(ALICE, alice.epoch, 0, b"x" * 4_000_000)], "t")))
    small = asyncio.ensure_future(journal.commit(ChangeSet([change(BOB, bob.epoch, 0, b"x")])))
    large.add_done_callback(lambda _: order.append("large"))
    small.add_done_callback(lambda _: order.append("small"))
    await asyncio.gather(large, small)
    assert order == ["small", "large"]


class SlowLog(LoneLog):
    async def propose(self, machine: str, data: bytes, *, timeout: float | None = None) -> bytes:
        await asyncio.sleep(0.001)
        return await super().propose(machine, data)


@virtual_time
@pytest.mark.parametrize(("is_busy", "seconds", "entries"), [(True, 0, 1), (False, 0, 2), (True, 0.0001, 2)])
async def test_a_busy_journal_waits_briefly_for_changes_that_keep_coming(
    is_busy: bool, seconds: float, entries: int
) -> None:
    machine = RecordsMachine()
    journal = Journal(SlowLog(machine), machine, name="n1/1", clock=lambda: 0)
    life, *_ = await asyncio.gather(*map(journal.claim, [ALICE, BOB] if is_busy else [ALICE]))
    before, commits = journal.index, []
    for read in range(15):
        commits.append(journal.commit(ChangeSet([change(ALICE, life.epoch, read, b"x")])))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        asyncio.get_running_loop().jump(seconds)
    await asyncio.gather(*commits)
    assert journal.index - before == entries
    await journal.close()
    machine.close()


@virtual_time
@pytest.mark.parametrize(("returning", "waited"), [(8, 0.0008), (5, 0.003)])
async def test_a_journal_waits_for_a_crowd_until_it_is_back_and_briefly_if_it_is_not(returning, waited) -> None:
    machine, now = RecordsMachine(), asyncio.get_running_loop().time
    journal = Journal(SlowLog(machine), machine, name="n1/1", clock=lambda: 0)
    journal._log._is_private = False
    life, *_ = await asyncio.gather(*map(journal.claim, [ALICE, *(AddressableReference.of("A", n) for n in range(7))]))
    before, began, commits = journal.index, now(), []
    for read in range(returning):
        commits.append(journal.commit(ChangeSet([change(ALICE, life.epoch, read, b"x")])))
        await asyncio.sleep(0.0001)
    await asyncio.gather(*commits)
    assert journal.index - before == 1
    assert now() - began == pytest.approx(waited + 0.001, abs=0.0002)


async def test_a_look_for_one_scheduled_call_passes_many_cancelled_calls_in_few_reads(tmp_path, monkeypatch) -> None:
    machine = RecordsMachine(tmp_path)
    journal = Journal(LoneLog(machine), machine, name="n1/1", clock=lambda: 0)
    epoch = (await journal.claim(ALICE)).epoch
    calls = [LaterCall(str(number), BOB, "ring", "[]", due=1_000 + number) for number in range(200)]
    await journal.commit(ChangeSet([Change(ALICE, epoch, 0, 1, b"", later=calls)]))
    machine.flush()
    monkeypatch.setattr(machine, "_write_soon", lambda: None)  # so the tables keep the cancelled calls
    await journal.commit(ChangeSet([Change(ALICE, epoch, 1, 2, b"", cancelled=[call.name for call in calls[:-2]])]))
    questions, ask = [], machine.ask
    monkeypatch.setattr(machine, "ask", lambda question: questions.append(question) or ask(question))
    found = await journal.calls_after((1, 0), 1)
    await journal.close()
    machine.close()
    assert [call.name for _, _, call in found] == ["198"]
    assert len(questions) <= 10
