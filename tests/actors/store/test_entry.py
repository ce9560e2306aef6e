"""Packed entries say what those of protobuf do, and a journal writes them without asking the members."""

from contextlib import closing
from dataclasses import replace
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.model.limits import extent_of, transaction_problem
from orbit_lite.actors.store.commit import Commit
from orbit_lite.actors.store.entry import Draft, name_parts, read_commit, read_entry, write_commit
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.actors.wire.participation import TransactedResultConverter
from orbit_lite.actors.wire.records import PACKED, change_to_proto
from orbit_lite.errors import OrbitError, ParseError, SerializationError
from orbit_lite.model import AddressableReference, LaterCall, NodeId
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.participation import Held, Tentative
from orbit_lite.model.records import Change, ChangeSet, NestedTransaction
from orbit_lite.model.rows import IndexKey, SpaceChange
from orbit_lite.model.stops import OLD_STOP, Stop
from orbit_lite.raft import NotLeader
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


def written(told):
    return write_commit(told, told.changes, [actor_to_text(one.actor) for one in told.changes])


def in_protobuf(told):
    """Return the commit as logs of releases up to 0.15.0 may hold it."""
    changes = [change_to_proto(one, actor_to_text(one.actor)) for one in told.changes]
    nested = [lite.NestedTransaction(inner.id, inner.result, inner.begun) for inner in told.nested]
    return lite.RecordsCommit(changes, told.transaction, told.result, told.begun, nested=nested)


@pytest.mark.slow
@given(
    few(COMMIT),
    st.tuples(few(TEXT), few(TEXT), few(UPDATE)),
    st.tuples(st.integers(0, 9), DATA),
    st.integers(1, 3),
    NUMBER,
)
def test_both_forms_give_the_rules_the_same_entry(commits, questions, part, version, number):
    claims, aborts, updates = questions
    draft = Draft()
    draft.commits, draft.part, draft.version = list(map(written, commits)), part, version
    draft.claims, draft.aborts = list(map(str.encode, claims)), list(map(str.encode, aborts))
    draft.updates = list(map(bytes, updates))
    old = lite.RecordsEntry("nö/1", number, 7, list(map(in_protobuf, commits)), version=version if version > 1 else 0)
    old.claims, old.aborts, old.updates = list(claims), list(aborts), list(updates)
    if part[1]:
        old.part = lite.RecordsPart(*part)
    assert read_entry(draft.write("nö/1", number, 7)) == read_entry(bytes(old))


@given(CHANGE, CHANGE, st.booleans())
def test_changes_come_back_as_they_were(one, other, is_packed):
    told = ChangeSet([one, other])
    commit = read_commit(written(told) if is_packed else bytes(lite.RecordsEntry(commits=[in_protobuf(told)])))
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
    data = draft.write("n", 1, 0)
    for wrong in [data + b"x", *(data[:end] for end in range(1, len(data)))]:
        with pytest.raises(ParseError, match="cannot be read"):
            read_entry(wrong)
    with pytest.raises(ParseError, match="its version is 6"):
        read_entry(b"\x06" + data[1:])
    with pytest.raises(SerializationError):  # so an earlier release cannot misread it
        lite.RecordsEntry.FromString(data)


class LogWithAbsentMember(LoneLog):
    """Never confirms a version, as when a member is down."""

    _is_private = False

    def __init__(self, machine):
        super().__init__(machine)
        self.first_bytes = set()

    async def propose(self, machine, data, *, version=1, timeout=None):
        if version > 1:
            raise NotLeader("n2 did not answer")
        self.first_bytes.add(data[:1])
        return await super().propose(machine, data)


@virtual_time
async def test_a_journal_saves_changes_and_stops_in_version_4_while_a_member_is_down():
    with closing(RecordsMachine()) as machine:
        log = LogWithAbsentMember(machine)
        journal = Journal(log, machine, name="n", clock=lambda: 0)
        epoch = (await journal.claim(ALICE)).epoch
        later = LaterCall("call", ALICE, "pay", "[]", 5, "")
        await journal.commit(ChangeSet([Change(ALICE, epoch, 0, 1, b"x", later=(later,))]))
        [(due, number, _)] = await journal.calls_after((0, 0), 1)
        await journal.save_stop(number, due, Stop(OLD_STOP))
        assert await journal.stop_of(number, due, is_fresh=True) == Stop(OLD_STOP)
        assert (await journal.claim(ALICE)).state == b"x"
        assert log.first_bytes == {PACKED}
        await journal.close()


def test_parts_in_protobuf_are_applied_by_a_packed_entry():
    with closing(RecordsMachine()) as machine:
        machine.apply(1, bytes(lite.RecordsEntry("n", 1, claims=[actor_to_text(ALICE)])))
        data = bytes(lite.RecordsEntry(commits=[in_protobuf(ChangeSet([PLAIN]))]))
        for position, part in enumerate([data[:9], data[9:]]):
            entry = lite.RecordsEntry("n", position + 2, version=2, part=lite.RecordsPart(position, part))
            machine.apply(position + 2, bytes(entry))
        draft = Draft()
        draft.commits, draft.version = [name_parts(2)], 2
        machine.apply(4, draft.write("n", 4, 0))
        assert machine.life(actor_to_text(ALICE), 1).state == PLAIN.state


@given(CHANGE)
def test_a_coordinator_checks_and_writes_a_change_without_reading_it(change):
    def commit(one):
        told = ChangeSet([one], "t", "1")
        try:
            return extent_of(one), transaction_problem(told), Commit(told, None).encode(1 << 20)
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
