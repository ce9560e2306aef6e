"""The clock by which results in the Raft log expire."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_lite.actors.scheduled.clock import Clock
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.model.records import ChangeSet
from orbit_lite.node import NodeConfig
from orbit_lite.node.cluster.storage import RaftStorage
from orbit_lite.transactions.machine import DecisionMachine


class Group:
    """Members that share a log. The directory's clock stands still unless a test moves it, as with etcd."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.seconds = 0
        monkeypatch.setattr(time, "monotonic_ns", lambda: self.seconds * 10**9)
        machine = RecordsMachine()
        self.raft: Any = SimpleNamespace(
            records=machine,
            consensus=LoneLog(machine),
            decisions=DecisionMachine(),
            directory=SimpleNamespace(now_ms=0),
        )

    def member(self, name: str) -> Journal:
        node: Any = SimpleNamespace(node_id=name, incarnation=1, config=NodeConfig(), _clock=Clock())
        return RaftStorage(node, self.raft, None).records


async def commit(member: Journal, name: str) -> None:
    await member.commit(ChangeSet([], name, "1", member.index))


async def test_an_hour_without_entries_expires_nothing_but_time_with_entries_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group = Group(monkeypatch)
    one, other = group.member("one"), group.member("other")
    await commit(one, "before")
    group.seconds += 3600
    await commit(other, "after")
    assert [(await one.settle(name)).is_committed for name in ("after", "before")] == [True, True]
    for _ in range(200):
        group.seconds += 5
        await one.settle("something")
    assert await one.recall("after") is None


async def test_members_of_older_versions_use_the_same_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group(monkeypatch)
    raft = group.raft
    old = Journal(raft.consensus, raft.records, name="old", clock=lambda: raft.directory.now_ms)
    raft.directory.now_ms = 3_600_000
    await commit(group.member("new"), "paid")
    assert (await old.settle("paid")).is_committed
