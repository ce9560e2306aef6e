"""Client sessions: a repeated proposal is applied once (Raft §8; thesis 6.3)."""

from __future__ import annotations

import struct
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import Executed, ParseError
from orbit_lite.model import LiteCommand
from orbit_lite.raft import SessionForgotten
from orbit_lite.raft.sessions import WINDOW, OwnSessions, Sessions


def apply(
    sessions: Sessions, client: str, seq: int, run: Callable[[], bytes], *, index: int = 1, since: int = 1
) -> bytes:
    return sessions.apply(LiteCommand("data", client, seq, b"", since), lambda *_: run(), index)


CALLS = st.lists(st.tuples(st.sampled_from(["a", "b", "c", "dé"]), st.integers(1, 8)), max_size=60)


def dump_of(sessions: Sessions) -> bytes:
    return b"".join(sessions.freeze())


def giving(result: bytes) -> Callable[[], bytes]:
    return lambda: result


def never() -> bytes:
    raise AssertionError("applied twice")


def test_a_repeated_proposal_does_not_run_again_and_has_the_same_result() -> None:
    sessions = Sessions(10)
    assert apply(sessions, "client", 1, giving(b"done")) == b"done"
    assert apply(sessions, "client", 1, never) == b"done"


def test_an_empty_result_is_remembered_like_any_other() -> None:
    sessions = Sessions(10)
    apply(sessions, "client", 1, giving(b""))
    assert apply(sessions, "client", 1, never) == b""


def test_clients_do_not_share_numbers() -> None:
    sessions = Sessions(10)
    apply(sessions, "one", 1, giving(b"one"))
    assert apply(sessions, "other", 1, giving(b"other")) == b"other"


def test_proposals_of_one_client_may_come_in_any_order() -> None:
    sessions = Sessions(10)
    for seq in (3, 1, 2):
        assert apply(sessions, "client", seq, giving(b"%d" % seq)) == b"%d" % seq
    assert [apply(sessions, "client", seq, never) for seq in (1, 2, 3)] == [b"1", b"2", b"3"]


def test_a_proposal_older_than_the_window_is_refused_as_possibly_applied() -> None:
    """Number 1 comes so late that nobody knows whether it was applied before, so it must not run."""
    sessions = Sessions(10)
    for seq in range(2, WINDOW + 3):
        apply(sessions, "client", seq, giving(b""))
    with pytest.raises(SessionForgotten, match="proposal 1 of 'client'") as caught:
        apply(sessions, "client", 1, never)
    assert caught.value.executed is Executed.MAYBE


def test_the_window_holds_as_many_results_as_it_says() -> None:
    sessions = Sessions(10)
    for seq in range(1, WINDOW + 1):
        apply(sessions, "client", seq, giving(b""))
    apply(sessions, "client", 1, never)
    apply(sessions, "client", WINDOW + 1, giving(b""))
    apply(sessions, "client", 2, never)
    with pytest.raises(SessionForgotten):
        apply(sessions, "client", 1, never)


def test_the_largest_numbers_are_kept_in_whatever_order_they_came() -> None:
    sessions = Sessions(10)
    for seq in (1_000, *range(1, WINDOW + 1)):
        apply(sessions, "client", seq, giving(b"%d" % seq))
    assert apply(sessions, "client", 1_000, never) == b"1000"
    with pytest.raises(SessionForgotten):
        apply(sessions, "client", 1, never)


def test_the_client_idle_for_longest_is_forgotten_first() -> None:
    sessions = Sessions(2)
    apply(sessions, "one", 1, giving(b"1"))
    apply(sessions, "two", 1, giving(b"2"))
    apply(sessions, "one", 1, never)
    apply(sessions, "three", 1, giving(b"3"))
    assert len(sessions) == 2
    apply(sessions, "one", 1, never)


def test_a_proposal_of_a_client_that_was_forgotten_is_not_applied_again() -> None:
    sessions = Sessions(2)
    apply(sessions, "lost its answer", 1, giving(b"1"), index=5, since=4)
    for index in (6, 7, 8, 9):
        assert apply(sessions, f"other {index}", 1, giving(b""), index=index, since=index - 1) == b""
    with pytest.raises(SessionForgotten, match=r"2 other clients came since.*with a new `since`") as caught:
        apply(sessions, "lost its answer", 1, never, index=10, since=4)
    assert caught.value.executed is Executed.MAYBE
    assert len(sessions) == 2
    assert apply(sessions, "lost its answer", 1, giving(b"2"), index=11, since=10) == b"2"


class Client:
    """since: see `Sessions.apply`. made: the numbers of its proposals, some of which it repeats."""

    def __init__(self, name: str, since: int) -> None:
        self.name = name
        self.since = since
        self.made = 0


@given(st.integers(1, 4), st.lists(st.tuples(st.integers(0, 9), st.booleans()), max_size=80))
def test_no_proposal_is_applied_twice_and_no_new_client_is_refused(limit: int, steps: list[tuple[int, bool]]) -> None:
    """Each step is an entry of the log: a client's next proposal, its last one again, or the first of a new client."""
    sessions, clients, applied = Sessions(limit), list[Client](), set[tuple[str, int]]()
    for index, (which, is_repeated) in enumerate(steps, 2):  # entry 1 is the first configuration
        is_new = which >= len(clients)
        if is_new:
            clients.append(Client(f"c{len(clients)}", index - 1))
        client = clients[-1 if is_new else -1 - which]
        if not is_repeated or not client.made:
            client.made += 1
        key = client.name, client.made

        def run(key: tuple[str, int] = key) -> bytes:
            assert key not in applied, "applied twice"
            applied.add(key)
            return b""

        try:
            apply(sessions, *key, run, index=index, since=client.since)
        except SessionForgotten:
            assert not is_new
        if index % 7 == 0:
            again = Sessions(limit)
            again.load(dump_of(sessions))
            sessions = again


def test_a_table_of_an_earlier_version_is_read() -> None:
    """Number of sessions; of each the length of its name, the floor, the number of results; of these seq and size."""
    old = struct.pack(">I", 1) + struct.pack(">IQH", 1, 3, 1) + b"c" + struct.pack(">QI", 4, 2) + b"ok"
    sessions = Sessions(10)
    sessions.load(old)
    assert apply(sessions, "c", 4, never) == b"ok"
    with pytest.raises(SessionForgotten):
        apply(sessions, "c", 3, never)


def test_commands_that_name_no_index_are_applied_as_the_first_release_did() -> None:
    sessions = Sessions(1)
    for index, client in enumerate("abc", 2):
        assert apply(sessions, client, 1, giving(b"ok"), index=index, since=0) == b"ok"
    old = struct.pack(">I", 1) + struct.pack(">IQH", 1, 0, 1) + b"c" + struct.pack(">QI", 1, 2) + b"ok"
    (loaded := Sessions(1)).load(old)
    assert dump_of(sessions) == dump_of(loaded)
    for index, client in enumerate("de", 5):
        apply(sessions, client, 1, giving(b"ok"), index=index, since=index - 1)
    restored = Sessions(1)
    restored.load(dump_of(sessions))
    with pytest.raises(SessionForgotten):
        apply(restored, "d", 1, never, index=7, since=4)


def test_refused_proposals_take_no_room() -> None:
    """A number that no client may use must not make the table grow, from however many names it comes."""
    sessions = Sessions(2)
    for number in range(10):
        with pytest.raises(SessionForgotten):
            apply(sessions, f"client {number}", 0, never)
    assert len(sessions) <= 2


def test_a_failing_proposal_stays_undone() -> None:
    def fail() -> bytes:
        raise ValueError("the machine's own")

    sessions = Sessions(10)
    with pytest.raises(ValueError, match="the machine's own"):
        apply(sessions, "client", 1, fail)
    assert apply(sessions, "client", 1, giving(b"done")) == b"done"


@given(CALLS, st.integers(1, 4), st.integers(0, 60))
def test_a_table_from_a_snapshot_behaves_like_the_original(calls: list[tuple[str, int]], limit: int, cut: int) -> None:
    whole, late = Sessions(limit), Sessions(limit)
    results = iter(range(10_000))

    def tell(sessions: Sessions, client: str, seq: int, result: bytes) -> object:
        try:
            return apply(sessions, client, seq, giving(result))
        except SessionForgotten as error:
            return str(error)

    for client, seq in calls[:cut]:
        tell(whole, client, seq, b"%d" % next(results))
    late.load(dump_of(whole))
    for client, seq in calls[cut:]:
        result = b"%d" % next(results)
        assert tell(whole, client, seq, result) == tell(late, client, seq, result)
    assert len(whole) <= limit
    assert dump_of(whole) == dump_of(late)


@given(CALLS)
def test_a_table_that_was_cut_off_or_made_longer_is_refused_and_changes_nothing(calls: list[tuple[str, int]]) -> None:
    sessions = Sessions(10)
    for client, seq in calls:
        apply(sessions, client, seq, giving(b"result"))
    dump = dump_of(sessions)
    for damaged in [*(dump[:end] for end in range(len(dump))), dump + b"\0"]:
        with pytest.raises(ParseError, match="table of sessions"):
            sessions.load(damaged)
    assert dump_of(sessions) == dump


def test_a_long_name_survives_a_snapshot() -> None:
    sessions, other = Sessions(10), Sessions(10)
    name = "x" * 100_000
    apply(sessions, name, 1, giving(b"done"))
    other.load(dump_of(sessions))
    assert apply(other, name, 1, never) == b"done"


def test_a_new_proposal_does_not_revive_a_forgotten_session_while_an_older_proposal_may_be_retried():
    table = Sessions(1)
    own = OwnSessions("n1", gap=1000).with_room()
    older, since = own.begin(table, commit=1)
    apply(table, own.name, older, lambda: b"older", index=2, since=since)
    apply(table, "another client", 1, lambda: b"", index=3, since=2)
    newer, since = own.begin(table, commit=3)
    with pytest.raises(SessionForgotten):
        apply(table, own.name, newer, lambda: b"newer", index=4, since=since)
    own.end(older)
    own.end(newer)
    newest, since = own.begin(table, commit=4)
    assert apply(table, own.name, newest, lambda: b"newest", index=5, since=since) == b"newest"


@given(CALLS, CALLS)
def test_a_frozen_table_is_the_table_of_that_moment(before, after):
    def fill(table, calls, first):
        for index, (client, seq) in enumerate(calls, first):
            apply(table, client, seq, giving(b"%d" % index), index=index, since=index)

    table, never_dumped = Sessions(3), Sessions(3)
    fill(table, before, 1)
    expected = Sessions(3)
    fill(expected, before, 1)
    frozen = table.freeze()
    fill(table, after, 100)
    fill(never_dumped, before, 1)
    fill(never_dumped, after, 100)

    assert b"".join(frozen) == dump_of(expected)
    assert dump_of(table) == dump_of(never_dumped)


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_snapshot_encodes_only_the_results_of_changed_sessions_and_not_at_its_beginning(is_restored):
    class Result(bytes):
        def __len__(self):
            encoded.append(self)
            return super().__len__()

    table, encoded = Sessions(10), []
    for client in "abc":
        apply(table, client, 1, giving(Result(client.encode())))
    data = dump_of(table)
    if is_restored:
        table.load(data)
    idle = list(table.freeze())[3]
    apply(table, "b", 2, giving(Result(b"new")))
    encoded.clear()

    frozen = table.freeze()
    assert not encoded
    assert list(frozen)[3] is idle
    assert encoded == ([b"new"] if is_restored else [b"b", b"new"])
