"""A node that was made before a fork starts in one process only.

Its copies have the same incarnation and the same call ids. If two of them ran, even one after the other, the cluster
would take the second one's changes for repeats of the first one's, and drop them.
"""

from __future__ import annotations

import mmap

from orbit_lite.errors import ConfigurationError
from orbit_lite.node.settings.node_config import NodeConfig

__all__ = ["OneStart"]


class OneStart:
    """Remembers the start of a node in memory that forked processes share."""

    def __init__(self, config: NodeConfig) -> None:
        is_alone = not (config.raft or config.data_dir or config.state or config.directory or config.seed_nodes)
        self._has_started = None if is_alone else mmap.mmap(-1, 1)

    def take(self) -> None:
        """Note the start. Raises ConfigurationError if a copy has started, unless the copies share nothing."""
        if self._has_started is None:
            return
        if self._has_started[0]:
            raise ConfigurationError(
                "this node was made before a fork, and another process has started it: make the node after the fork, "
                "or let the workers call one node by OrbitClient"
            )
        self._has_started[0] = 1
