"""The name in a node's folder, and the folder of a node that has none configured."""

from __future__ import annotations

from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.actors.store.data_dir import KeptName, keep_name, kept_name
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import NodeId
from orbit_lite.node import NodeConfig
from orbit_lite.node.settings.naming import check_name, identified, with_raft

ME = NodeId("me")


@pytest.mark.parametrize(
    ("node_id", "port", "folder"),
    [
        ("me", 50051, "me.orbit"),
        ("shop:me", 50051, "shop-me.orbit"),
        ("a/../b", 50051, "a%2F..%2Fb.orbit"),
        (None, 50052, "node-50052.orbit"),
    ],
)
def test_a_node_without_a_configured_folder_has_one_of_its_own(node_id: str | None, port: int, folder: str) -> None:
    config = identified(NodeConfig(node_id=node_id, port=port))  # type: ignore[arg-type]  # as text
    assert config.data_dir == Path(folder)


def test_a_node_without_a_name_draws_one_and_has_it_again_at_the_next_start(tmp_path: Path) -> None:
    first = identified(NodeConfig(data_dir=tmp_path))
    assert first.node_id is not None
    assert identified(NodeConfig(data_dir=tmp_path)).node_id != first.node_id, "nothing was kept yet"
    keep_name(tmp_path, KeptName(first.node_id))
    assert identified(NodeConfig(data_dir=tmp_path)).node_id == first.node_id
    assert identified(NodeConfig(data_dir=tmp_path, node_id=ME)).node_id == ME


def test_a_folder_with_a_log_turns_raft_on_even_beside_seeds(tmp_path: Path) -> None:
    """As `raft restore` leaves it for several founders."""
    config = NodeConfig(data_dir=tmp_path, seed_nodes={NodeId("two"): "http://two:50051"})
    assert not with_raft(config).raft
    (tmp_path / "raft").mkdir()
    assert with_raft(config).raft
    assert with_raft(NodeConfig(data_dir=tmp_path)).new_cluster, "no effect on a node that has a cluster"


def test_state_of_another_node_is_refused_with_the_way_out(tmp_path: Path) -> None:
    check_name(tmp_path, ME)
    keep_name(tmp_path, KeptName(NodeId("me", "shop"), is_member=True))
    assert kept_name(tmp_path) == KeptName(NodeId("me", "shop"), is_member=True)
    check_name(tmp_path, NodeId("me", "shop"))
    with pytest.raises(ConfigurationError, match=r"state of \(shop:me\), .* start it with --node-id shop:me"):
        check_name(tmp_path, ME)


async def test_a_log_without_a_name_needs_one(tmp_path: Path) -> None:
    """Earlier versions left such a log, because they did not keep the name."""
    async with OrbitNode(port=0, data_dir=tmp_path, node_id=ME):
        pass
    (tmp_path / "identity.json").unlink()
    assert identified(NodeConfig(data_dir=tmp_path, node_id=ME)).node_id == ME
    with pytest.raises(ConfigurationError, match="name it with --node-id"):
        identified(NodeConfig(data_dir=tmp_path))


@pytest.mark.parametrize("content", [b"", b"[]", b'{"node_id": 1}', b"\xff", b'{"node_id": "a"}'])
def test_a_damaged_file_is_named(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "identity.json").write_bytes(content)
    with pytest.raises(ConfigurationError, match=r"identity.json is damaged"):
        kept_name(tmp_path)
