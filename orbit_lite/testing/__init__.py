"""Tools for users' own tests. A running node loads none of this.

- `check_services`: call every method of your gRPC services with drawn requests, to find crashes and hangs.
- `MemoryNode` and `virtual_time`: run your actors without ports, files or waiting.
- `MemoryCluster`: the same on several nodes, which fail on demand.
- `simulate`: run a test of your actors with many seeds, on nodes that fail at the worst moments.
- `orbit_lite.testing.plugin`: `MemoryNode` and `MemoryCluster` as pytest fixtures.
- `orbit_lite.testing.strategies`: Hypothesis strategies for domain values and messages
  (`pip install "orbit-lite[testing]"`).
- `orbit_lite.testing.simulation`: whole clusters in virtual time, and a linearizability checker.
- `orbit_lite.testing.etcd`: a real etcd on this machine.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.node.testing.cluster import MemoryCluster as MemoryCluster
    from orbit_lite.node.testing.node import MemoryNode as MemoryNode
    from orbit_lite.node.testing.scenarios.cluster import SimulatedCluster as SimulatedCluster
    from orbit_lite.node.testing.scenarios.decorator import simulate as simulate
    from orbit_lite.testing.check.checking import check_services as check_services
    from orbit_lite.testing.clock import virtual_time as virtual_time

_lazy.offer(__name__)  # every run of pytest imports this package for its plugin
