"""How many shards a node runs."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from orbit_lite.model.shards import MAX_SHARDS

__all__ = ["shard_count"]

#: The files with a container's CPU quota and its period, in cgroup v2 and v1.
_QUOTAS = (("cpu.max",), ("cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us"))


def shard_count(setting: int | str, cgroup: Path = Path("/sys/fs/cgroup")) -> int:
    """Return the number of shards. "auto" counts the cores that the CPU affinity and a container's quota allow."""
    if isinstance(setting, int):
        return setting
    if os.name != "posix":
        return 1
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for names in _QUOTAS:
        with suppress(OSError, ValueError):  # there is no such file, or it says "max"
            quota, period = map(int, " ".join((cgroup / name).read_text() for name in names).split())
            if quota > 0:
                cores = min(cores, max(1, quota // period))
    return min(cores, MAX_SHARDS)
