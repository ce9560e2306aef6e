"""Builds an actor system without a node, for tests of its ports. Other tests of actors use `MemoryNode`."""

from __future__ import annotations

from typing import Any

from orbit_lite.actors import ActorRegistry, ActorSystem
from orbit_lite.directory import Placement
from orbit_lite.errors import NodeNotFound
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId
from tests.helpers.memory_records import MemoryRecords

ME = NodeId("node-1")


class FixedHomes:
    """The base class of directories on which all nodes agree at once. A subclass says where an actor lives."""

    epoch = 1

    def __init__(self, me: NodeId) -> None:
        self._me = me

    def home_of(self, reference: AddressableReference) -> NodeId:
        raise NotImplementedError

    def permit(self) -> int | None:
        return 1

    def epoch_of(self, reference: AddressableReference) -> int | None:
        return self.epoch if self.home_of(reference) == self._me else None

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        return self.home_of(reference)

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        return self.home_of(addressable)

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        """Do nothing: no other node knows more."""

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        """Do nothing: homes are fixed."""

    def awaited(self, addressable_type: str) -> str | None:
        return None


class Everywhere(FixedHomes):
    """The directory of a cluster without consensus, whose nodes host every type.

    hosts: its attribute `nodes` names the nodes, and a test may change it; None: there is only this node.
    """

    epoch = 0

    def __init__(self, hosts: Any = None, placement: Placement | None = None) -> None:
        super().__init__(ME)
        self._hosts = hosts
        self._placement = placement or Placement()

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        return (ME,) if self._hosts is None else self._hosts.nodes

    def permit(self) -> int:
        return hash(self.nodes)

    def home_of(self, reference: AddressableReference) -> NodeId:
        return self._placement.place(reference, self.nodes) or ME


class NobodyElse:
    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        raise NodeNotFound(str(node_id))

    async def follow(self, node_id: NodeId, call_id: str, trail: object) -> None:
        """Find no deadlock."""


def make_system(*classes: type, node_id: NodeId = ME, **options: Any) -> ActorSystem:
    """Make a system that hosts the given classes. hosts, placement: see Everywhere; the rest goes to ActorSystem."""
    registry = ActorRegistry()
    for cls in classes:
        registry.register(cls)
    directory = Everywhere(options.pop("hosts", None), options.pop("placement", None))
    ports: dict[str, Any] = {
        "invoker": NobodyElse(),
        "directory": directory,
        "records": MemoryRecords(),
        "coordinators": NobodyElse(),
    }
    return ActorSystem(node_id, registry=registry, **(ports | options))
