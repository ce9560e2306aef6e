"""The interface of a node for clients, network and rules, so that their modules need not import the node's."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from orbit_lite.model import NodeId
from orbit_lite.raft import RaftCore
from orbit_lite.testing.simulation._kernel.process import Process
from orbit_lite.testing.simulation.disk import SimulatedDisk

__all__ = ["Host"]


class Host(Protocol):
    """A SimulatedNode, as others see it."""

    node_id: NodeId
    number: int
    name: str
    process: Process
    is_up: bool
    core: RaftCore
    disk: SimulatedDisk
    former_disks: list[SimulatedDisk]
    applied: int

    @property
    def nodes(self) -> Mapping[NodeId, Any]: ...
    def knows(self, peer: Any) -> bool: ...
    def receive(self, rpc: Any) -> None: ...
    def receive_response(self, rpc: Any, response: Any) -> None: ...
    def serve(self, attempt: Any) -> None: ...
