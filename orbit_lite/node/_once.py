"""Which process may start a node that was made before a fork.

A node with Raft has its files open from the beginning, and SQLite damages a database whose connection crosses a fork.
The copies of any other node have the same incarnation and call ids. If two of them ran, even one after the other, the
cluster would take the second one's changes for repeats of the first one's, and drop them.
"""

from __future__ import annotations

import mmap
import os

from orbit_lite.errors import ConfigurationError
from orbit_lite.node.settings.node_config import NodeConfig

__all__ = ["OneStart"]


class OneStart:
    """Remembers the start of a node in memory that forked processes share."""

    def __init__(self, config: NodeConfig) -> None:
        is_alone = not (config.state or config.directory or config.seed_nodes)
        self._only_in = os.getpid() if config.raft else None
        self._has_started = None if config.raft or is_alone else mmap.mmap(-1, 1)

    def take(self) -> None:
        """Note the start. Raises ConfigurationError if this process must not start the node."""
        if self._only_in not in (None, os.getpid()):
            raise _refusal("its files are open in the parent")
        if self._has_started is not None:
            if self._has_started[0]:
                raise _refusal("another process has started it")
            self._has_started[0] = 1


def _refusal(reason: str) -> ConfigurationError:
    advice = "make the node after the fork, or let the workers call one node by OrbitClient"
    return ConfigurationError(f"this node was made before a fork, and {reason}: {advice}")
