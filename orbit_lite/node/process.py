"""The process itself: its cores, its forks, and its metrics under the names that Prometheus' client libraries use."""

from __future__ import annotations

import mmap
import os
import platform
import time
from collections.abc import Iterator
from pathlib import Path

import orbit_lite
from orbit_lite._base.system.processes import cores_for_shards, resident_bytes
from orbit_lite.errors import ConfigurationError
from orbit_lite.model.shards import MAX_SHARDS
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.telemetry import Sample


def shard_count(setting: int | str, cgroup: Path = Path("/sys/fs/cgroup")) -> int:
    """Return the number of shards. "auto" counts the cores that the CPU affinity and a container's quota allow."""
    if isinstance(setting, int):
        return setting
    return min(cores_for_shards(cgroup), MAX_SHARDS)


def process_samples() -> Iterator[Sample]:
    """Yield this process's metrics: the versions of the library and of Python, the CPU time, and the memory in use.

    The memory is left out on a system without /proc.
    """
    python = f"{platform.python_implementation()} {platform.python_version()}"
    yield Sample("orbit_build_info", 1, {"version": orbit_lite.__version__, "python": python})
    yield Sample("process_cpu_seconds_total", time.process_time())
    resident = resident_bytes()
    if resident is not None:
        yield Sample("process_resident_memory_bytes", resident)


class OneStart:
    """Ensures that only one process starts a node object that was created before a fork.

    A node with Raft opens its SQLite files when it is created, and SQLite damages a database whose connection is used
    after a fork. So only the process that created such a node may start it.

    A node without Raft may be started by any one of the processes, which then sets a flag in shared memory. No second
    process may start it, even after the first has stopped. Both would have the same incarnation (the number that
    identifies one start of a node) and use the same call ids. So the cluster would mistake the second process's changes
    for retries, and drop them.

    A node that has no Raft, database, external directory or seed nodes may be started by any number of processes.
    """

    def __init__(self, config: NodeConfig) -> None:
        is_alone = not (config.state or config.directory or config.seed_nodes)
        self._only_in = os.getpid() if config.raft else None
        self._has_started = None if config.raft or is_alone else mmap.mmap(-1, 1)

    def take(self) -> None:
        """Record that this process starts the node. Raises ConfigurationError if this process must not start it."""
        if self._only_in not in (None, os.getpid()):
            raise _refusal("its files are open in the parent")
        if self._has_started is not None:
            if self._has_started[0]:
                raise _refusal("another process has started it")
            self._has_started[0] = 1


def _refusal(reason: str) -> ConfigurationError:
    advice = "make the node after the fork, or let the workers call one node by OrbitClient"
    return ConfigurationError(f"this node was made before a fork, and {reason}: {advice}")
