"""The process that a node runs in."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.node.process import process_samples, shard_count
from tests import needs

pytestmark = pytest.mark.repeated(by="oldest")


def test_a_process_tells_versions_cpu_time_and_memory() -> None:
    found: dict[str, Any] = {sample.name: sample.value for sample in process_samples()}
    assert found.pop("orbit_build_info") == 1
    least = {"process_cpu_seconds_total": 0.01}
    if sys.platform == "linux":
        least["process_resident_memory_bytes"] = 10e6
    assert found.keys() == least.keys()
    assert all(found[name] > number for name, number in least.items())


@needs.unix_sockets
@pytest.mark.parametrize(("quota", "count"), [("max 100000", 8), ("250000 100000", 2), ("50000 100000", 1)])
def test_auto_makes_a_shard_for_each_core_that_the_container_may_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quota: str, count: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    (tmp_path / "cpu.max").write_text(quota)
    assert shard_count("auto", tmp_path) == count
