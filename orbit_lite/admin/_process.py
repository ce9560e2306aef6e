"""The metrics of the process itself, under the names that Prometheus' own client libraries use."""

from __future__ import annotations

import mmap
import platform
import time
from collections.abc import Iterator

import orbit_lite
from orbit_lite.telemetry import Sample

__all__ = ["process_samples"]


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
