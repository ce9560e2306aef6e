"""How a node looks at the others while somebody watches."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from itertools import chain, count
from types import SimpleNamespace

import pytest

from orbit_lite.directory.announced.directory import AnnouncedDirectory
from orbit_lite.model import Directory, NodeId, NodeInfo
from orbit_lite.node.admin.status.activity import ActivityClient, NodeActivity
from orbit_lite.node.admin.status.overview import ClusterState, WatchedMember
from orbit_lite.node.admin.status.polling import ClusterWatch
from orbit_lite.node.admin.status.seconds import ActiveMethod, ActiveSecond
from orbit_lite.rpc import ConnectionPool, Server
from orbit_lite.services import GrpcHealthService, HealthState
from orbit_lite.testing.clock import virtual_time


class Watching:
    """A node that knows others by name and address."""

    def __init__(self, pool: ConnectionPool, **addresses: str) -> None:
        self.pool = pool
        directory = AnnouncedDirectory(NodeId("one"))
        for name, url in addresses.items():
            directory.table.observe(NodeInfo(NodeId(name), url, 0), incarnation=1, now=time.monotonic())
        self.directory: Directory = directory
        #: Of this node, at each look, and the time after which it was asked.
        self.clock, self.asked = chain([9_000.0], count(500.0)), list[int]()
        directory.table.set_self(NodeInfo(NodeId("one"), "http://one:1", 1), incarnation=1)

    def activity(self, after: int) -> NodeActivity:
        self.asked.append(after)
        now = next(self.clock)
        return NodeActivity(now=now, seconds=(ActiveSecond(int(now)),) if now > after else ())


async def state(now: float, members: Sequence[WatchedMember]) -> ClusterState:
    return ClusterState(cluster_id="default", now=now, members=members)


async def test_only_a_node_that_does_not_answer_is_down(free_port: int) -> None:
    """A node of another version answers, but cannot tell what it did."""
    async with Server([GrpcHealthService(HealthState())]) as server, ConnectionPool() as pool:
        await server.start("127.0.0.1", 0)
        nobody = f"http://127.0.0.1:{free_port}"
        node = Watching(pool, old=f"http://127.0.0.1:{server.port}", gone=nobody)
        watch = ClusterWatch(node.directory, node.pool, node.activity, state)
        number, text = 0, ""
        for _ in range(2):
            number, text = await watch.look(number)
        await watch.close()
    states = {node["name"]: node["state"] for node in json.loads(text)["nodes"]}
    assert states == {"one": "up", "old": "up", "gone": "down"}
    assert watch.silent == {NodeId("gone")}, "a node that is down does not come back because nobody looks"


async def test_a_node_whose_clock_was_set_back_goes_on_to_tell_what_it_does() -> None:
    async with ConnectionPool() as pool:
        node = Watching(pool)
        watch = ClusterWatch(node.directory, node.pool, node.activity, state)
        number = 0
        for _ in range(3):
            number, _ = await watch.look(number)
        await watch.close()
    assert node.asked[:3] == [0, 9_000, 500]


@virtual_time
async def test_a_large_cluster_is_polled_less_often_and_viewers_still_get_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def activity(*_: object, timeout: float) -> NodeActivity:
        return NodeActivity(now=time.time())

    monkeypatch.setattr("orbit_lite.node.admin.status.activity.ActivityClient.activity", activity)
    async with ConnectionPool() as pool:
        node = Watching(pool, **{f"n{number}": f"http://n{number}:1" for number in range(120)})
        watch = ClusterWatch(node.directory, node.pool, node.activity, state)
        for number in range(6):
            assert len(json.loads((await watch.look(number))[1])["nodes"]) == 121
        await watch.close()
    assert len(node.asked) == 2


@virtual_time
async def test_calls_count_once_while_their_node_leaves_returns_and_restarts(monkeypatch):
    async def activity(*_, timeout):
        return NodeActivity(now=time.time(), uptime=uptime, methods=(ActiveMethod("A.b", 0, {5: calls}),))

    monkeypatch.setattr(ActivityClient, "activity", activity)
    async with ConnectionPool() as pool:
        node = Watching(pool, two="http://two:1")
        everybody = node.directory.members()
        alone = [view for view in everybody if view.is_self]
        watch = ClusterWatch(SimpleNamespace(members=lambda: views), pool, node.activity, state)
        number, shown = 0, []
        for views, uptime, calls in (  # noqa: B007  # the functions above read them
            (everybody, 900, 20),
            (alone, 901, 20),
            (everybody, 902, 21),
            (everybody, 0, 3),
            (everybody, 900, 4),
        ):
            number, text = await watch.look(number)
            shown += [row["calls"] for row in json.loads(text)["methods"]]
        await watch.close()
    assert shown == [20, 20, 21, 24, 25]
