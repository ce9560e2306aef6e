"""Assembles all parts into a node, with its settings, startup and shutdown, and provides the cluster client."""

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
