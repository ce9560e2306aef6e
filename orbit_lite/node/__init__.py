"""Assembles all parts into a node, with its settings, startup and shutdown, and provides the cluster client."""

from orbit_lite import _lazy
from orbit_lite._client.client import OrbitClient
from orbit_lite.node._local import NodeState
from orbit_lite.node.node import OrbitNode
from orbit_lite.node.parts import DrainReport, StepResult
from orbit_lite.node.settings.loading import LoadedConfig, Reload, load_config, reloadable
from orbit_lite.node.settings.node_config import NodeConfig

__all__ = [
    "DrainReport",
    "LoadedConfig",
    "NodeConfig",
    "NodeState",
    "OrbitClient",
    "OrbitNode",
    "Reload",
    "StepResult",
    "load_config",
    "reloadable",
]


_lazy.offer(__name__)
