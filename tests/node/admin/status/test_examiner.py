"""What a node says about itself and its neighbours when an operator looks for a cause."""

from __future__ import annotations

import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import orbit_lite
from orbit_lite import OrbitNode
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient, Examination
from orbit_lite.node.admin.status.examiner import _try_disk
from orbit_lite.rpc import Channel


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[OrbitNode]:
    async with OrbitNode(new_cluster=True, node_id="n1", data_dir=tmp_path, bind="127.0.0.1", port=0) as node:
        yield node


async def examined(node: OrbitNode) -> Examination:
    async with Channel.from_url(node.url) as channel:
        return await DiagnosisClient(channel).examine()


async def told(node: OrbitNode) -> list[str]:
    """Return the texts of the node's last events."""
    async with Channel.from_url(node.url) as channel:
        name, events = await DiagnosisClient(channel).events()
    assert name == str(node.node_id)
    return [event.text for event in events]


async def test_a_node_measures_its_disk_its_loop_and_says_the_time(node: OrbitNode) -> None:
    found = await examined(node)
    assert (found.node_id, found.cluster_id, found.version) == (str(node.node_id), "default", orbit_lite.__version__)
    assert found.sync is not None
    assert found.sync > 0
    assert found.free_bytes
    assert found.store_bytes
    assert found.election_timeout == 1.0
    assert abs(found.now - time.time()) < 60
    assert found.contacts == ()


async def test_a_disk_that_hangs_does_not_keep_the_node_from_answering(
    node: OrbitNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_back = threading.Event()
    monkeypatch.setattr("orbit_lite.node.admin.status.examiner._try_disk", lambda _: is_back.wait() and (0.001, None))
    monkeypatch.setattr("orbit_lite.node.admin.status.examiner._PATIENCE", 0.01)
    try:
        assert [(await examined(node)).sync for _ in range(2)] == [0.01, 0.01]
    finally:
        is_back.set()


async def test_a_node_without_data_measures_no_disk() -> None:
    async with OrbitNode(bind="127.0.0.1", port=0) as node:
        found = await examined(node)
    assert (found.sync, found.free_bytes, found.election_timeout, found.certificate_expires_in) == (None,) * 4


async def test_members_are_called_where_the_cluster_thinks_that_they_are(node: OrbitNode, tmp_path: Path) -> None:
    joining = OrbitNode(join=[node.url], node_id="n2", data_dir=tmp_path / "n2", bind="127.0.0.1", port=0)
    async with joining as other:
        await node.wait_for_members(2)
        [contact] = (await examined(node)).contacts
        assert (contact.node_id, contact.address, contact.error) == (str(other.node_id), other.url, "")
        assert (contact.answers, contact.version) == (contact.node_id, orbit_lite.__version__)
        assert contact.round_trip > 0
        assert abs(contact.clock_offset) < 1
    [contact] = (await examined(node)).contacts
    assert contact.orb_code == "ORB-1101"
    assert f"members: {node.node_id}, {other.node_id} (no vote)" in await told(node)


async def test_the_flight_recorder_tells_of_elections(node: OrbitNode) -> None:
    assert "leads in term 2" in await told(node)


def test_a_disk_that_takes_no_writes_still_says_how_full_it_is() -> None:
    sync, disk = _try_disk(Path("/proc"))
    assert sync is None
    assert disk is not None
    assert disk.free_bytes == 0
