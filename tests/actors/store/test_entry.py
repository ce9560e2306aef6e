"""Packed entries say what those of protobuf do, and a journal changes to them when its log allows it."""

import asyncio
from contextlib import closing
from dataclasses import replace
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.model.limits import extent_of, transaction_problem
from orbit_lite.actors.store.commit import Commit
from orbit_lite.actors.store.entry import Draft, read_commit, read_entry, write_commit
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.wire.participation import TransactedResultConverter
from orbit_lite.actors.wire.records import PACKED
from orbit_lite.errors import OrbitError, ParseError, SerializationError
from orbit_lite.model import AddressableReference, LaterCall, NodeId
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.participation import Held, Tentative
from orbit_lite.model.records import Change, ChangeSet, NestedTransaction
from orbit_lite.model.rows import IndexKey, SpaceChange
from orbit_lite.raft import MachineMissing
from orbit_lite.testing import virtual_time
from orbit_proto.orbit import lite

ALICE = AddressableReference.of("Account", "alice")
PLAIN = Change(ALICE, 1, 0, 1, b"state")


def few(items):
    return st.lists(items, max_size=2).map(tuple)


TEXT, DATA, NUMBER = st.text(max_size=4), st.binary(max_size=4), st.integers(0, 2**64 - 1)
MAYBE, ANSWERS = st.none() | DATA, st.dictionaries(TEXT, TEXT, max_size=2)
ACTOR = st.builds(AddressableReference.of, st.just("Account"), TEXT | st.integers(-9, 9) | st.none())
SPACE = st.builds(SpaceChange, st.dictionaries(DATA, MAYBE, max_size=3), st.booleans(), DATA, MAYBE)
CHANGE = st.builds(
    Change,
    *(ACTOR, NUMBER, NUMBER, NUMBER, MAYBE, ANSWERS, ANSWERS),
    few(st.builds(LaterCall, TEXT, ACTOR, TEXT, TEXT, NUMBER, TEXT)),
    few(TEXT),
    st.dictionaries(TEXT, SPACE, max_size=2),
    few(st.builds(IndexKey, TEXT, MAYBE, st.booleans(), st.booleans())),
)
COMMIT = st.builds(ChangeSet, few(CHANGE), TEXT, TEXT, NUMBER, few(st.builds(NestedTransaction, TEXT, TEXT, NUMBER)))
UPDATE = st.tuples(NUMBER, NUMBER, st.booleans()).map(lambda fields: lite.RecordedCallUpdate(*fields))


def written(told, is_packed=True):
    return write_commit(told, told.changes, [actor_to_text(one.actor) for one in told.changes], is_packed=is_packed)


@given(
    few(COMMIT),
    st.tuples(few(TEXT), few(TEXT), few(UPDATE)),
    st.tuples(st.integers(0, 9), DATA),
    st.integers(1, 3),
    NUMBER,
)
def test_both_forms_give_the_rules_the_same_entry(commits, questions, part, version, number):
    claims, aborts, updates = questions

    def entry(is_packed):
        draft = Draft()
        draft.commits, draft.part, draft.version = [written(one, is_packed) for one in commits], part, version
        draft.claims, draft.aborts = list(map(str.encode, claims)), list(map(str.encode, aborts))
        draft.updates = list(map(bytes, updates))
        return read_entry(draft.write("nö/1", number, 7, is_packed=is_packed))

    assert entry(True) == entry(False)


@given(CHANGE, CHANGE, st.booleans())
def test_changes_come_back_as_they_were(one, other, is_packed):
    commit = read_commit(written(ChangeSet([one, other]), is_packed))
    assert commit.changes == [one, other]


@given(st.builds(Held, st.just(NodeId("n")), NUMBER, st.none() | CHANGE, NUMBER, TEXT))
def test_a_coordinator_gets_the_same_change(held):
    sent = TransactedResultConverter.to_proto(Tentative.of("1", held))
    assert TransactedResultConverter.from_proto(lite.TransactedResult.FromString(bytes(sent))).held == held


@pytest.mark.parametrize(
    "wrong",
    [{"epoch": -1}, {"state": "text"}, {"answers": {"a": 1}}, {"cancelled": ["\ud800"]}, {"cancelled": [b"bytes"]}],
)
def test_a_value_that_would_stop_the_members_is_not_written(wrong):
    with pytest.raises(SerializationError):
        written(ChangeSet([replace(PLAIN, **wrong)]))


def test_an_entry_that_is_cut_off_or_newer_is_refused():
    draft = Draft()
    draft.commits = [written(ChangeSet([PLAIN]))]
    data = draft.write("n", 1, 0, is_packed=True)
    for wrong in [data + b"x", *(data[:end] for end in range(1, len(data)))]:
        with pytest.raises(ParseError, match="cannot be read"):
            read_entry(wrong)
    with pytest.raises(ParseError, match="its version is 6"):
        read_entry(b"\x06" + data[1:])
    with pytest.raises(SerializationError):  # so an earlier release cannot misread it
        lite.RecordsEntry.FromString(data)


class UpgradedLog(LoneLog):
    """Takes a second for an entry. Its members read version 4 from the fifth entry on."""

    _is_private = False

    def __init__(self, machine):
        super().__init__(machine)
        self.are_packed = []

    async def propose(self, machine, data, *, version=1, timeout=None):
        if version >= 4 and len(self.are_packed) < 5:
            raise MachineMissing("n2 is old")
        if data:
            assert len(data) <= 1_000
            self.are_packed.append(data.startswith(PACKED))
        await asyncio.sleep(1)
        return await super().propose(machine, data)


@virtual_time
async def test_a_journal_begins_to_pack_between_the_parts_of_a_commit():
    with closing(RecordsMachine()) as machine:
        log = UpgradedLog(machine)
        journal = Journal(log, machine, name="n", clock=lambda: 0, max_bytes=1_000, may_pack=True)
        epoch = (await journal.claim(ALICE)).epoch
        await journal.commit(ChangeSet([Change(ALICE, epoch, 0, 1, b"x" * 9_000)], "t"))
        assert (await journal.claim(ALICE)).state == b"x" * 9_000
        assert log.are_packed[:5] + log.are_packed[-5:] == [False] * 5 + [True] * 5
        await journal.close()


@virtual_time
async def test_a_commit_that_found_no_room_in_an_old_entry_is_packed_for_the_next():
    with closing(RecordsMachine()) as machine:
        log = UpgradedLog(machine)
        journal = Journal(log, machine, name="n", clock=lambda: 0, max_bytes=1_000, may_pack=True)
        epoch = (await journal.claim(ALICE)).epoch
        changes = [Change(ALICE, epoch, read, read + 1, b"x" * 600) for read in range(15)]
        await asyncio.gather(*(journal.commit(ChangeSet([one], f"t{one.read}")) for one in changes))
        assert ((await journal.claim(ALICE)).version, log.are_packed[-2]) == (15, True)
        await journal.close()


@given(CHANGE)
def test_a_coordinator_checks_and_writes_a_change_without_reading_it(change):
    def commit(one):
        told = ChangeSet([one], "t", "1")
        try:
            return extent_of(one), transaction_problem(told), Commit(told, None).encode(1 << 20, True)
        except SerializationError as error:
            return error.message

    sent = TransactedResultConverter.to_proto(Tentative.of("1", Held(NodeId("n"), 1, change)))
    with patch("orbit_lite.actors.wire.records.unpack_change", side_effect=AssertionError):
        assert commit(TransactedResultConverter.from_proto(sent).held.change) == commit(change)


def test_a_coordinator_refuses_a_damaged_change():
    data = TransactedResultConverter.to_proto(Tentative.of("1", Held(NodeId("n"), 1, PLAIN))).packed_held
    for at in range(1, len(data)):
        for wrong in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(OrbitError, match="cannot be read"):
                TransactedResultConverter.from_proto(lite.TransactedResult("1", packed_held=wrong))
