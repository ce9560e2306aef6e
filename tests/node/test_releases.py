"""A node refuses a member that is too old, and nothing else. tests/release/test_too_old.py has the real releases."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import NodeCapabilities, NodeId, NodeInfo, NodeStatus, NodeView
from orbit_lite.model.formats import LAST_RELEASE, STEPS_TAG
from orbit_lite.node import releases as _releases
from orbit_lite.node.admin.status.administration import Administration
from orbit_lite.node.admin.status.reports import NodeReport
from orbit_lite.node.local import NodeState
from orbit_lite.node.releases import ReleaseCheck, problem_with
from orbit_lite.rpc import Server
from tests.helpers.waiting import until

ADVICE = "stop all nodes, upgrade them all"


@pytest.fixture
async def start(monkeypatch):
    """Return a function that starts a node. With `release`, it has that number, and offers the formats `steps`."""
    releases, status = {}, Administration.status

    async def as_released(self):
        report = await status(self)
        return replace(report, version=releases.get(self._node) or report.version)

    async def start(name, release=None, steps="5", **settings):
        class Released(OrbitNode):
            @property
            def info(self):
                info = super().info
                tags = {**info.capabilities.tags, STEPS_TAG: steps}
                return replace(info, capabilities=replace(info.capabilities, tags=tags))

        node = (Released if release else OrbitNode)(node_id=name, port=0, **settings)
        releases[node] = release
        return await nodes.enter_async_context(node)

    monkeypatch.setattr(Administration, "status", as_released)
    monkeypatch.setattr(_releases, "_PAUSE", 0.02)
    async with AsyncExitStack() as nodes:
        yield start


@pytest.mark.parametrize(
    ("version", "steps", "advice"),
    [
        ("0.1.0", None, ADVICE),
        ("0.9.0", "5", ADVICE),
        ("0.15.0", "6", ADVICE),
        ("0.16.0", "5", "without that setting"),
        ("0.16.0", None, "without that setting"),
        ("0.16.0", "6", "without that setting"),
        ("0.16.0", "7", ""),
        ("0.16.0+ours", "7", ""),
        ("0.17.0.dev0", "7", ""),
        ("1.0.0", "8", ""),
    ],
)
def test_only_a_release_before_the_last_or_one_that_acts_as_an_older_one_is_a_problem(version, steps, advice):
    capabilities = NodeCapabilities(tags={STEPS_TAG: steps} if steps else {})
    node = NodeInfo(NodeId("peer"), "http://peer:1", 1, capabilities, NodeStatus.ACTIVE)
    problem = problem_with(NodeReport(node=node, version=version))
    assert advice in problem if advice else not problem


async def test_a_newcomer_leaves_an_old_raft_cluster_unchanged(start, tmp_path):
    old = await start("old", "0.13.0", data_dir=tmp_path / "old", new_cluster=True, secure=False)
    with pytest.raises(ConfigurationError, match=rf"old\) at .* runs release 0\.13\.0.*{ADVICE}"):
        await start("new", data_dir=tmp_path / "new", join=[old.url])
    assert list(old.consensus.get_cluster_nodes()) == [old.node_id]


async def test_a_node_that_starts_beside_an_old_one_gives_up_its_work_and_says_why(start):
    old = await start("old", "0.13.0")
    new = await start("new", seed_nodes={old.node_id: old.url})
    await until(lambda: new.state is NodeState.DRAINING)
    assert any(ADVICE in problem for problem in new.readiness().problems)


@pytest.mark.slow
async def test_an_old_node_that_starts_later_stops_nobody_and_is_reported_while_it_runs(start, caplog):
    new = await start("new")
    await asyncio.sleep(0.05)  # uptimes travel in whole milliseconds
    old = await start("old", "0.13.0", seed_nodes={new.node_id: new.url})
    await until(lambda: any("Until that node stops" in warning for warning in new._warnings()))
    assert ADVICE in caplog.text
    await old.drain()
    await old.stop()
    await until(lambda: not any(ADVICE in warning for warning in new._warnings()))
    assert new.state is NodeState.ACTIVE


async def test_a_node_runs_beside_the_last_release(start, tmp_path):
    old = await start("old", LAST_RELEASE, "7", data_dir=tmp_path / "old", new_cluster=True, secure=False)
    new = await start("new", data_dir=tmp_path / "new", join=[old.url])
    await until(lambda: len(new._releases._directory.members()) == 2)
    assert (new.state, new._refusal, new._releases._doubtful()) == (NodeState.ACTIVE, None, set())


async def test_a_node_refuses_the_last_release_while_that_keeps_to_an_older_one(start):
    old = await start("old", LAST_RELEASE)
    new = await start("new", seed_nodes={old.node_id: old.url})
    await until(lambda: new.state is NodeState.DRAINING)
    assert any("without that setting" in problem for problem in new.readiness().problems)


@pytest.mark.parametrize("there", ["nobody", "Orbit-RS", "the original of a backup", "another node"])
async def test_an_old_record_alone_refuses_nothing(there, start, reserve_port):
    class Records:
        def members(self):
            return [NodeView(node=record, reachable=True)]

    original = await start("other" if there == "another node" else "old", "0.5.0")
    record = replace(original.info, id=NodeId("old"), capabilities=NodeCapabilities())
    new = await start("new")
    async with AsyncExitStack() as cleanup:
        if there in ("nobody", "Orbit-RS"):
            record = replace(record, url=f"http://127.0.0.1:{(port := reserve_port())}")
        if there == "Orbit-RS":  # it has none of orbit-lite's services
            server = await cleanup.enter_async_context(Server([]))
            await server.start("127.0.0.1", port)
        check = ReleaseCheck(new, Records(), None, new.drain)
        [member] = check._doubtful()
        await check._check(member)
    assert (new._refusal, check.warnings()) == (None, [])
    assert bool(check._accepted) == (there == "Orbit-RS")
