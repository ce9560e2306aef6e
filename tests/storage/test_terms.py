"""Stores in a term in which nobody can be elected return to a lower one, and lose nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteCommand, LiteKind, NodeId
from orbit_lite.raft import Configuration, HardState, Member, RaftConfig, Role
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.storage import SqliteLogStore, describe, lower_term, recover_unsafe
from orbit_lite.storage.raft_log import create_store
from tests.storage.contract import entries_of, meta_of, put_snapshot

LAST = (1 << 64) - 2
ALONE = Configuration("test", (Member(NodeId("a")),))


def leads(folder: Path, name: str = "a") -> bool:
    """Whether a node on this store, the only voter, becomes the leader."""
    with SqliteLogStore.open(folder) as store:
        core = RaftCore(NodeId(name), RaftConfig(), store.load(), now=0.0, random=lambda: 0.0)
    core.handle_timer(core.next_deadline)
    return core.role is Role.LEADER


def test_a_node_in_the_last_term_leads_again_and_loses_nothing(tmp_path: Path) -> None:
    create_store(tmp_path, bootstrap_state(ALONE), ())
    with SqliteLogStore.open(tmp_path) as store:
        store.save(hard_state=HardState(LAST, NodeId("b"), 3), entries=entries_of(2, 1, 4))
        before = store.load()
    assert not leads(tmp_path)
    report = lower_term(tmp_path)
    assert (report.before, report.last_term, report.term) == (LAST, 4, 4 + (1 << 20))
    with SqliteLogStore.open(tmp_path) as store:
        after = store.load()
    assert (after.entries, after.snapshot, after.hard_state) == (
        before.entries,
        before.snapshot,
        HardState(report.term, None, 3),
    )
    assert leads(tmp_path)


def test_a_term_that_is_in_order_stays(tmp_path: Path) -> None:
    create_store(tmp_path, bootstrap_state(ALONE), ())
    with pytest.raises(ConfigurationError, match="term 1 is in order: the log ends in term 1"):
        lower_term(tmp_path)
    with pytest.raises(ConfigurationError, match="there is no store"):
        lower_term(tmp_path / "nowhere")
    assert describe(tmp_path).hard_state == HardState(1, None, 1)


def test_entries_of_such_terms_need_a_new_cluster(tmp_path: Path) -> None:
    """Somebody led there: only the operator knows whether he should have."""
    create_store(tmp_path, bootstrap_state(ALONE), ())
    with SqliteLogStore.open(tmp_path) as store:
        store.save(hard_state=HardState(LAST, None, 4), entries=entries_of(2, 3, LAST - 1, LAST - 1))
        put_snapshot(store, meta_of(3, LAST - 1, b"three"), [b"three"], first_index=2)
        store.save(entries=entries_of(5, LAST))
    with pytest.raises(ConfigurationError, match="orbit-lite raft recover"):
        lower_term(tmp_path)
    report = recover_unsafe(tmp_path, Configuration("new", (Member(NodeId("a")),)), dry_run=False)
    with SqliteLogStore.open(tmp_path) as store:
        stored = store.load()
    assert stored.snapshot is not None
    assert ([entry.term for entry in stored.entries], stored.snapshot.term) == ([3, 4, 4, 5, 6], 4)
    assert stored.hard_state == HardState(report.term, None, 6) == HardState(6, None, 6)
    assert isinstance(stored.entries[-2].command, LiteCommand)
    assert stored.entries[-2].command.kind == LiteKind.DATA
    assert leads(tmp_path)
