"""How committed entries change state machines, and how snapshots store them."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError, InternalError, ParseError
from orbit_lite.model import HeartBeat, LiteCommand, LiteKind, LogEntry, NodeId, RaftCommand
from orbit_lite.raft import Configuration, Member, SessionForgotten
from orbit_lite.raft.core.configurations import configuration_command
from orbit_lite.raft.machines import Machines
from tests.storage.contract import snapshot_of

CONFIGURATION = Configuration("test", (Member(NodeId("a")),))


class Journal:
    """Remembers each command, and returns how many there are."""

    def __init__(self) -> None:
        self.lines: list[tuple[int, bytes]] = []

    def apply(self, index: int, data: bytes) -> Any:
        if data == b"fail":
            raise ValueError("the machine's own")
        if data == b"nonsense":
            return "text"
        self.lines.append((index, data))
        return b"%d" % len(self.lines)

    def snapshot(self) -> Any:
        return b"".join(b"%d:%s;" % line for line in self.lines)

    def restore(self, data: bytes) -> None:
        pairs = (line.split(b":") for line in data.split(b";")[:-1])
        self.lines = [(int(index), text) for index, text in pairs]


class Bench:
    """Machines that get commands as from the log."""

    def __init__(self, *, directory: bool = False) -> None:
        self.journal, self.places = Journal(), Journal()
        machines = {"data": self.journal} | ({"directory": self.places} if directory else {})
        self.machines = Machines(machines, max_sessions=10)

    def tell(self, command: RaftCommand, term: int = 1) -> object:
        return self.machines.apply(LogEntry(term, self.machines.index + 1, command))

    def data(self, text: bytes, client: str = "", seq: int = 0, kind: str = "data") -> object:
        return self.tell(LiteCommand(kind, client, seq, text))


# ---------------------------------------------------------------- entries


def test_commands_reach_the_machine_of_their_kind_with_their_index() -> None:
    bench = Bench(directory=True)
    assert bench.data(b"x") == b"1"
    assert bench.data(b"y", kind=LiteKind.DIRECTORY) == b"1"
    assert bench.data(b"z") == b"2"
    assert bench.journal.lines == [(1, b"x"), (3, b"z")]
    assert bench.places.lines == [(2, b"y")]


@pytest.mark.parametrize(
    "command",
    [LiteCommand(LiteKind.NOOP, "", 0, b""), configuration_command(CONFIGURATION), HeartBeat()],
    ids=["first entry of a term", "configuration", "Orbit-RS"],
)
def test_entries_of_consensus_itself_reach_no_machine(command: RaftCommand) -> None:
    bench = Bench()
    assert bench.tell(command, term=3) == b""
    assert (bench.machines.index, bench.machines.term, bench.journal.lines) == (1, 3, [])


@pytest.mark.parametrize("index", [1, 3])
def test_no_entry_is_applied_twice_or_left_out(index: int) -> None:
    bench = Bench()
    bench.data(b"x")
    with pytest.raises(InternalError, match="after 1"):
        bench.machines.apply(LogEntry(1, index, HeartBeat()))


def test_a_proposal_made_again_gives_the_first_result_and_is_not_applied() -> None:
    bench = Bench()
    assert bench.data(b"x", "client", 1) == b"1"
    assert bench.data(b"x", "client", 1) == b"1"
    assert bench.journal.lines == [(1, b"x")]
    assert bench.machines.index == 2


def test_a_proposal_that_cannot_be_told_from_an_old_one_fails_alone() -> None:
    bench = Bench()
    assert isinstance(bench.data(b"x", "client", 0), SessionForgotten)
    assert bench.data(b"y") == b"1"


@pytest.mark.parametrize("data", [b"fail", b"nonsense"])
@pytest.mark.parametrize("client", ["", "client"])
def test_a_machine_that_fails_stops_the_node_before_the_entry(data: bytes, client: str) -> None:
    bench = Bench()
    with pytest.raises(InternalError, match=r"entry 1|entry 1,"):
        bench.data(data, client, 1)
    assert bench.machines.index == 0


def test_a_command_without_a_machine_stops_the_node() -> None:
    with pytest.raises(InternalError, match="directory"):
        Bench().data(b"x", kind=LiteKind.DIRECTORY)


# ---------------------------------------------------------------- snapshots


@given(st.lists(st.tuples(st.binary(max_size=3).filter(lambda text: not set(text) & set(b":;")), st.integers(0, 3))))
def test_a_node_restored_from_a_snapshot_goes_on_like_the_one_that_took_it(calls: list[tuple[bytes, int]]) -> None:
    whole, late = Bench(directory=True), Bench(directory=True)
    for text, seq in calls:
        whole.data(text, "client" if seq else "", seq)
    meta, data = snapshot_of(whole.machines, CONFIGURATION)
    assert (meta.index, meta.size, meta.checksum) == (len(calls), len(data), blake2b(data, digest_size=32).hexdigest())
    late.machines.restore(late.machines.load(meta, [data]))
    assert snapshot_of(late.machines, CONFIGURATION) == (meta, data)
    for bench in (whole, late):
        bench.data(b"next", "client", 1)
    assert whole.journal.lines == late.journal.lines
    assert late.machines.index == len(calls) + 1


def test_damaged_snapshots_are_refused_and_change_nothing() -> None:
    bench, other = Bench(directory=True), Bench(directory=True)
    bench.data(b"x", "client", 1)
    meta, data = snapshot_of(bench.machines, CONFIGURATION)
    for damaged in [*(data[:end] for end in range(len(data))), b"pickle" + data]:
        with pytest.raises(ParseError):
            other.machines.restore(other.machines.load(meta, [damaged]))
    assert other.machines.index == 0
    assert not other.journal.lines


def test_a_snapshot_of_a_machine_that_this_node_lacks_is_refused() -> None:
    bench = Bench(directory=True)
    bench.data(b"x", kind="directory")
    meta, data = snapshot_of(bench.machines, CONFIGURATION)
    with pytest.raises(ParseError, match="holds state machine 'directory', which this node does not have"):
        Bench().machines.load(meta, [data])


def journal_of_version(version: object) -> Journal:
    journal = Journal()
    vars(journal)["command_version"] = version
    return journal


def test_a_snapshot_is_refused_by_older_programs_once_a_new_version_of_commands_is_in_use() -> None:
    newer, restarted, older = Bench(), Bench(), Bench()
    newer.machines, restarted.machines = (Machines({"data": journal_of_version(3)}, max_sessions=10) for _ in range(2))
    newer.data(b"x")
    meta, data = snapshot_of(newer.machines, CONFIGURATION)
    older.machines.load(meta, [data])
    newer.data(b"", kind="data.v2")
    meta, data = snapshot_of(newer.machines, CONFIGURATION)
    with pytest.raises(ParseError, match=r"holds state machine 'data\.v2'"):
        older.machines.load(meta, [data])
    restarted.machines.restore(restarted.machines.load(meta, [data]))
    assert restarted.machines.used == {"data", "data.v2"}


@pytest.mark.parametrize("version", [0, 101, "2", True])
def test_a_version_of_commands_is_a_small_number(version: object) -> None:
    with pytest.raises(ConfigurationError, match="command_version must be from 1 to 100"):
        Machines({"data": journal_of_version(version)}, max_sessions=10)


def test_no_machine_has_the_name_of_a_version() -> None:
    with pytest.raises(ConfigurationError, match="is the name of version 2 of 'data'"):
        Machines({"data": journal_of_version(2), "data.v2": Journal()}, max_sessions=10)


def test_a_machine_without_a_section_begins_in_its_initial_state() -> None:
    bench, late = Bench(), Bench(directory=True)
    bench.data(b"x")
    meta, data = snapshot_of(bench.machines, CONFIGURATION)
    late.machines.restore(late.machines.load(meta, [data]))
    assert late.journal.lines == [(1, b"x")]
    assert late.data(b"first", kind="directory") == b"1"


def test_a_machine_that_cannot_restore_stops_the_node() -> None:
    bench = Bench()
    bench.data(b"x")
    meta, data = snapshot_of(bench.machines, CONFIGURATION)
    bench.journal.restore = list[None]().remove  # type: ignore[method-assign,assignment]
    with pytest.raises(InternalError, match="restore"):
        bench.machines.restore(bench.machines.load(meta, [data]))


@pytest.mark.parametrize("broken", [[].pop, lambda: "text"])
def test_a_machine_that_fails_to_snapshot_stops_the_node(broken: Any) -> None:
    bench = Bench()
    bench.data(b"x")
    bench.journal.snapshot = broken  # type: ignore[method-assign]
    with pytest.raises(InternalError, match="snapshot"):
        snapshot_of(bench.machines, CONFIGURATION)
