"""The process itself: its cores, and its metrics under the names that Prometheus' own client libraries use."""

from __future__ import annotations

import mmap
import os
import platform
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import orbit_lite
from orbit_lite.model.shards import MAX_SHARDS
from orbit_lite.telemetry import Sample

__all__ = ["process_samples", "shard_count"]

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


def process_samples() -> Iterator[Sample]:
    """Yield versions, CPU time, and memory where the system has /proc."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    yield Sample("orbit_build_info", 1, {"version": orbit_lite.__version__, "python": python})
    yield Sample("process_cpu_seconds_total", time.process_time())
    try:
        with open("/proc/self/statm", "rb") as file:
            resident = int(file.read().split()[1])
    except OSError:
        return
    yield Sample("process_resident_memory_bytes", resident * mmap.PAGESIZE)
