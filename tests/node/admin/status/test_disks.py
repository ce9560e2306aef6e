"""The room on a node's disks."""

from __future__ import annotations

from pathlib import Path

from orbit_lite import OrbitNode
from orbit_lite.node.admin.status.disks import measure_disks


def test_folders_on_one_disk_count_together_and_a_missing_one_is_left_out(tmp_path: Path) -> None:
    for name, size in (("raft", 100), ("actors", 23)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_bytes(bytes(size))
    [disk] = measure_disks([tmp_path / "missing", tmp_path / "raft", tmp_path / "actors"])
    assert (disk.folder.name, disk.store_bytes) == ("raft", 123)
    assert disk.free_bytes > 0


async def test_a_node_reports_its_free_space_and_the_size_of_its_store(tmp_path: Path) -> None:
    async with OrbitNode(port=0, data_dir=tmp_path) as node:
        samples = {sample.name: sample for sample in node.samples()}
    for name in ("orbit_disk_free_bytes", "orbit_disk_store_bytes"):
        assert samples[name].labels == {"folder": "raft"}
        assert samples[name].value
