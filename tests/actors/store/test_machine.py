"""The state machine against a plain model, replayed from any point, and copied to another node."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.store import machine as machine_module
from orbit_lite.actors.store import rules as state_module
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.actors.store.retention import SPAN_MS
from orbit_lite.raft import LargeStateMachine, StoreCorrupt, StoreFailed
from orbit_proto.orbit import lite

ACTORS = ("Account:s:alice", "Account:s:bob", "Account:l:7")
#: What a test compares: the records, the results and the scheduled calls of all actors.
Everything = list[object]


@dataclass
class Model:
    """What the rules say, without tables, spans or threads."""

    records: dict[str, tuple[int, int, bytes | None]] = field(default_factory=dict)

    def apply(self, index: int, entry: lite.RecordsEntry) -> None:
        for commit in entry.commits:
            if all(
                (record := self.records.get(change.actor)) is not None and record[:2] == (change.epoch, change.read)
                for change in commit.changes
            ):
                for change in commit.changes:
                    if change.state is None:
                        del self.records[change.actor]
                    else:
                        self.records[change.actor] = change.epoch, change.version, change.state
        for actor in entry.claims:
            _, version, state = self.records.get(actor, (0, 0, None))
            self.records[actor] = index, version, state


@st.composite
def histories(draw: st.DrawFn) -> list[bytes]:
    """Entries by one author. Most changes build on what is there; some do not."""
    model, entries = Model(), []
    for number in range(1, draw(st.integers(1, 30)) + 1):
        commits = []
        for actors in draw(
            st.lists(st.lists(st.sampled_from(ACTORS), min_size=1, max_size=2, unique=True), max_size=2)
        ):
            changes = []
            for actor in actors:
                epoch, read, _ = model.records.get(actor, (0, 0, None))
                read += draw(st.sampled_from((0, 0, 0, 0, 1)))
                state = draw(st.sampled_from((b"", b"one", b"two" * 50, None)))
                change = lite.RecordChange(actor, epoch, read, read + 1, state, answers=[f"c-{number}", "1"])
                if draw(st.booleans()):
                    change.later = [lite.RecordedCall(name=draw(st.sampled_from("ab")), target=actor, due_ms=number)]
                    change.cancelled = draw(st.lists(st.sampled_from("ab"), max_size=1))
                changes.append(change)
            commits.append(lite.RecordsCommit(changes))
        claims = draw(st.lists(st.sampled_from(ACTORS), max_size=2, unique=True))
        now_ms = number * draw(st.sampled_from((1, SPAN_MS // 4)))
        entry = lite.RecordsEntry("n1/1", number, now_ms, commits, claims)
        model.apply(number, entry)
        entries.append(bytes(entry))
    return entries


def everything(machine: RecordsMachine, entries: int) -> Everything:
    state = machine.state
    return [
        machine.applied_index,
        state.head.now_ms,
        [state.record(actor) for actor in ACTORS],
        [state.result(f"c-{number}", actor) for number in range(1, entries + 1) for actor in ACTORS],
        [[bytes(call) for call in state.calls_of(actor)] for actor in ACTORS],
        [bytes(call) for _, call in state.due(1000)],
        state.names("Account:", "Account;", 1000),
        (state.head.records, state.head.calls, state.head.parked),
    ]


@pytest.fixture
def folder() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


@pytest.mark.same_everywhere
@pytest.mark.slow
@given(histories(), st.data())
def test_replicas_agree_wherever_they_wrote_restarted_or_took_over(entries: list[bytes], data: st.DataObject) -> None:
    model, plain, copied = Model(), RecordsMachine(), RecordsMachine()
    at = data.draw(st.integers(0, len(entries)), label="copied after")
    writes = data.draw(st.sets(st.integers(0, len(entries))), label="written after")
    for index, entry in enumerate(entries, 1):
        model.apply(index, lite.RecordsEntry.FromString(entry))
        reply = plain.apply(index, entry)
        assert reply == plain.apply(index, entry)  # an entry that comes again counts once
        if index > at:
            assert copied.apply(index, entry) == reply
        if index in writes:
            plain.flush()
        if index == at:
            copied.restore_pieces(*plain.snapshot())
    assert [plain.state.record(actor) for actor in ACTORS] == [model.records.get(actor) for actor in ACTORS]
    assert everything(plain, len(entries)) == everything(copied, len(entries))
    saved = sorted(actor for actor, record in model.records.items() if record[2] is not None)
    calls = sum(len(plain.state.calls_of(actor)) for actor in ACTORS)
    assert everything(plain, len(entries))[-2:] == [saved, (len(saved), calls, 0)]
    plain.close()
    copied.close()


def claim(number: int, *actors: str) -> bytes:
    return bytes(lite.RecordsEntry("n1/1", number, 1, claims=list(actors)))


def change(number: int, epoch: int, state: bytes) -> bytes:
    commit = lite.RecordsCommit([lite.RecordChange(ACTORS[0], epoch, 0, 1, state)])
    return bytes(lite.RecordsEntry("n1/1", number, 1, [commit]))


def test_what_was_synced_survives_and_the_log_adds_the_rest(folder: Path) -> None:
    machine = RecordsMachine(folder, owner="x")
    assert isinstance(machine, LargeStateMachine)
    machine.apply(4, claim(1, ACTORS[0]))
    machine.sync()
    machine.apply(5, change(2, 4, b"lost in the crash"))
    crashed = RecordsMachine(folder, owner="x")  # opened as if the process had been killed
    assert crashed.applied_index == 4
    crashed.apply(5, change(2, 4, b"lost in the crash"))
    assert crashed.state.record(ACTORS[0]) == (4, 1, b"lost in the crash")
    crashed.close()
    machine.close()


@pytest.mark.parametrize("damage", ["head", "other owner", "cut off", "nonsense"])
def test_a_file_that_cannot_be_trusted_is_put_aside(
    folder: Path, damage: str, caplog: pytest.LogCaptureFixture
) -> None:
    with_state(folder).close()
    file = folder / "actors.db"
    content = file.read_bytes()
    if damage == "head":
        file.write_bytes(content.replace(b'"index":2', b'"index":9'))
    elif damage == "cut off":
        file.write_bytes(content[:5000])
    elif damage == "nonsense":
        file.write_bytes(b"x" * 10_000)
    machine = RecordsMachine(folder, owner="y" if damage == "other owner" else "x")
    assert machine.applied_index == 0
    assert machine.state.record(ACTORS[0]) is None
    assert "kept as" in caplog.text
    assert (folder / "actors.db.damaged").exists()
    machine.close()


def with_state(folder: Path) -> RecordsMachine:
    machine = RecordsMachine(folder, owner="x")
    machine.apply(1, claim(1, ACTORS[0]))
    machine.apply(2, change(2, 1, b"a state that is easy to find"))
    return machine


def test_a_changed_record_is_noticed_and_the_next_start_begins_anew(folder: Path) -> None:
    with_state(folder).close()
    file = folder / "actors.db"
    file.write_bytes(file.read_bytes().replace(b"easy to find", b"easy to miss"))
    machine = RecordsMachine(folder, owner="x")
    assert machine.applied_index == 2
    with pytest.raises(StoreCorrupt, match="Restart the node"):
        machine.apply(3, claim(3, ACTORS[0]))
    machine.close()
    machine = RecordsMachine(folder, owner="x")
    assert machine.applied_index == 0
    machine.close()


def test_many_changes_are_written_while_entries_are_applied(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "_WRITE_BYTES", 1_000)
    monkeypatch.setattr(machine_module, "_MOST_BYTES", 4_000)
    machine = RecordsMachine(folder, owner="x")
    for number in range(1, 200):
        machine.apply(number, claim(number, f"Account:l:{number % 50}"))
    machine.close()
    machine = RecordsMachine(folder, owner="x")
    assert [machine.state.record(f"Account:l:{key}") for key in range(50)] == [
        (150 + key if key else 150, 0, None) for key in range(50)
    ]
    machine.close()


@pytest.mark.parametrize("call", ["@99999999999999999999/1/0", f"@{'9' * 5_000}/1/0", "@1/2", "@1/1/0.a-1", "@²/1/0"])
def test_callers_can_name_their_calls_as_they_like(call: str) -> None:
    machine = RecordsMachine()
    machine.apply(1, claim(1, ACTORS[0]))
    commit = lite.RecordsCommit([lite.RecordChange(ACTORS[0], 1, 0, 1, b"", answers=[call, "7"])])
    machine.apply(2, bytes(lite.RecordsEntry("n1/1", 2, 1, [commit])))
    assert machine.state.result(call, ACTORS[0]) == (0, 2, "7")
    machine.close()


def test_an_entry_that_was_applied_in_part_never_reaches_the_file(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = RecordsMachine(folder, owner="x")
    machine.apply(1, claim(1, *ACTORS[:2]))
    machine.sync()
    both = lite.RecordsCommit([lite.RecordChange(actor, 1, 0, 1, b"new") for actor in ACTORS[:2]])
    monkeypatch.setattr(machine.state, "_change", fail_at_second(machine.state._change))
    with pytest.raises(StoreFailed):
        machine.apply(2, bytes(lite.RecordsEntry("n1/1", 2, 1, [both])))
    with pytest.raises(StoreFailed, match="in part"):
        machine.snapshot()
    machine.close()
    machine = RecordsMachine(folder, owner="x")
    assert [machine.applied_index, *map(machine.state.record, ACTORS[:2])] == [1, (1, 0, None), (1, 0, None)]
    machine.close()


def fail_at_second(work: Callable[[lite.RecordChange], None]) -> Callable[[lite.RecordChange], None]:
    seen: list[lite.RecordChange] = []

    def wrapped(change: lite.RecordChange) -> None:
        seen.append(change)
        if len(seen) == 2:
            raise OSError("the disk is gone")
        work(change)

    return wrapped


def test_a_life_gets_the_latest_answers_to_repeated_calls_and_the_records_keep_all(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(state_module, "MOST_REPEATED", 3)
    machine = RecordsMachine()
    machine.apply(1, claim(1, ACTORS[0]))
    for number in range(5):
        commit = lite.RecordsCommit(
            [lite.RecordChange(ACTORS[0], 1, number, number + 1, b"", repeated=[f"c-{number}", str(number)])]
        )
        machine.apply(number + 2, bytes(lite.RecordsEntry("n1/1", number + 2, 1, [commit])))
    life = machine.life(ACTORS[0], 1)
    assert life is not None
    assert life.repeated == {"c-2": "2", "c-3": "3", "c-4": "4"}
    assert machine.state.result("c-0", ACTORS[0]) == (0, 2, "0")
    assert machine.life(ACTORS[0], 2) is None
    machine.close()


def test_a_copy_that_nobody_reads_leaves_no_file(folder: Path) -> None:
    machine = with_state(folder)
    index, pieces = machine.snapshot()
    assert not [*folder.glob("draft-*")]
    assert (index, b"".join(pieces)[:6]) == (2, b"SQLite")
    machine.close()


def commit(number: int, transaction: str, begun: int) -> bytes:
    return bytes(lite.RecordsEntry("n1/1", number, commits=[lite.RecordsCommit(transaction=transaction, begun=begun)]))


@pytest.mark.parametrize("writes", [0, 1, 2])
def test_an_abort_refuses_only_attempts_that_began_before_it(folder: Path, writes: int) -> None:
    machine = RecordsMachine(folder)
    machine.apply(1, claim(1, "Account:s:a"))
    machine.apply(2, bytes(lite.RecordsEntry("n1/1", 2, aborts=["order-77"])))
    for _ in range(writes):  # after the second, only the file has the abort
        machine.flush()
    early = lite.RecordsReply.FromString(machine.apply(3, commit(3, "order-77", begun=1)))
    late = lite.RecordsReply.FromString(machine.apply(4, commit(4, "order-77", begun=2)))
    machine.close()
    assert [refused.reason for refused in early.refused] == ["it was aborted"]
    assert not late.refused


def test_listeners_hear_once_how_the_transactions_end_that_they_want() -> None:
    machine, ends = RecordsMachine(), list[tuple[str, int]]()
    machine.listen(lambda end: ends.append((end.transaction, end.index)), {"order-77"})
    machine.apply(1, commit(1, "order-76", begun=0))
    machine.apply(2, commit(2, "order-77", begun=0))
    machine.apply(3, commit(2, "order-77", begun=0))  # the same entry again
    assert ends == [("order-77", 2)]


@pytest.mark.skipif(sys.implementation.name != "pypy", reason="CPython's sqlite3 frees things in a safe order")
def test_tables_that_nobody_closed_do_not_crash_the_interpreter() -> None:
    program = """
import gc
from orbit_lite.actors.store.sqlite.tables import SqliteTables
for _ in range(5):
    tables = SqliteTables.create(None, "")
    tables.unread = tables._reader.execute("SELECT * FROM sqlite_master")
    gc.collect()
"""
    spoiling = {**os.environ, "MALLOC_PERTURB_": "165"}  # glibc overwrites freed memory
    assert subprocess.run([sys.executable, "-c", program], env=spoiling).returncode == 0


def test_no_question_runs_while_the_tables_close(tmp_path, monkeypatch):
    """Python's sqlite3 crashes the process if a thread uses a connection that another thread is closing."""
    machine = RecordsMachine(tmp_path)
    close_tables, questions = machine._tables.close, []

    def close_beside_a_question():
        questions.append(thread.submit(machine.ask, lambda state: state.calls_of(ACTORS[0])))
        wait(questions, timeout=0.2)
        close_tables()

    monkeypatch.setattr(machine._tables, "close", close_beside_a_question)
    with ThreadPoolExecutor(1) as thread:
        machine.close()
    with pytest.raises(StoreFailed, match="closed database") as failed:
        questions[0].result()
    assert not isinstance(failed.value, StoreCorrupt)


def test_a_change_of_an_actor_in_use_is_checked_without_the_tables():
    def is_taken(number, read, state):
        change = lite.RecordChange(ACTORS[0], 1, read, read + 1, state)
        for _ in range(3):
            machine.flush()
        machine._tables.record = None
        reply = machine.apply(number, bytes(lite.RecordsEntry("n1/1", number, 1, [lite.RecordsCommit([change])])))
        return not lite.RecordsReply.FromString(reply).refused

    machine = RecordsMachine()
    machine.apply(1, claim(1, ACTORS[0]))
    changes = [(0, b"first"), (0, b"stale"), (1, None), (1, b"after the deletion")]
    assert [is_taken(number, *one) for number, one in enumerate(changes, 2)] == [True, False, True, False]
    machine.close()
