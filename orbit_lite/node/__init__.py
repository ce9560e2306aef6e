"""Assembles all parts into a node, with its settings, startup and shutdown, and provides the cluster client.

A folder imports only from the lines below its own:

    testing             `MemoryNode`, `MemoryCluster`, `@simulate`, and the simulated nodes on which the last two run
    node                `OrbitNode` assembles all below, as a list of parts
    shards, wiring      a node on several cores; all that lies between a node's network and its log
    cluster             a node's consensus, its kind of directory, and its store
    settings            a node's settings, and how they are loaded
    jobs                `Jobs` and `Job`, by which programs declare and launch plain functions
    client, admin       `OrbitClient` and `BlockingClient`; what operators see and do
    backup              taking, following and restoring backups, and their keys
    security, services  guarding calls, enrolling and renewing; the gRPC services that only a node has
    part                how a part of a node starts and stops
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.node.client.client import OrbitClient as OrbitClient
    from orbit_lite.node.local import NodeState as NodeState
    from orbit_lite.node.node import OrbitNode as OrbitNode
    from orbit_lite.node.parts import DrainReport as DrainReport
    from orbit_lite.node.parts import StepResult as StepResult
    from orbit_lite.node.settings.loading import LoadedConfig as LoadedConfig
    from orbit_lite.node.settings.loading import Reload as Reload
    from orbit_lite.node.settings.loading import load_config as load_config
    from orbit_lite.node.settings.loading import reloadable as reloadable
    from orbit_lite.node.settings.node_config import NodeConfig as NodeConfig

_lazy.offer(__name__)
