"""A node's actors without a node: every type is hosted here, and there are no others to call."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.actors import ActorRegistry, ActorSystem
from orbit_lite.directory import Placement
from orbit_lite.errors import NodeNotFound
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId
from orbit_lite.testing.clock import VirtualTimeLoop
from tests.actors.memory_records import MemoryRecords

ME = NodeId("node-1")


class Everywhere:
    """The directory of a cluster without consensus, whose nodes host every type.

    hosts: its attribute `nodes` names the nodes, and a test may change it; None: there is only this node.
    """

    def __init__(self, hosts: Any = None, placement: Placement | None = None) -> None:
        self._hosts = hosts
        self._placement = placement or Placement()

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        return (ME,) if self._hosts is None else self._hosts.nodes

    def permit(self) -> int:
        return hash(self.nodes)

    def epoch_of(self, reference: AddressableReference) -> int | None:
        return 0 if self.home_of(reference) == ME else None

    def home_of(self, reference: AddressableReference) -> NodeId:
        return self._placement.place(reference, self.nodes) or ME

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        return self.home_of(reference)

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        return self.home_of(addressable)

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        """Do nothing: no other node knows more."""

    def awaited(self, addressable_type: str) -> str | None:
        return None


class NobodyElse:
    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        raise NodeNotFound(str(node_id))

    async def follow(self, node_id: NodeId, call_id: str, trail: object) -> None:
        """Find no deadlock."""


@pytest.fixture
def records() -> MemoryRecords:
    return MemoryRecords()


def make_system(*classes: type, **options: Any) -> ActorSystem:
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
    return ActorSystem(ME, registry=registry, **(ports | options))


@pytest.fixture(scope="session")
def durable_world() -> tuple[Callable[..., ActorSystem], type[MemoryRecords]]:
    """`make_system` and the records for tests that run a loop of their own."""
    return make_system, MemoryRecords


@pytest.fixture
async def host() -> AsyncIterator[Callable[..., ActorSystem]]:
    """`make_system`; the systems are closed after the test."""
    systems: list[ActorSystem] = []

    def make(*classes: type, **options: Any) -> ActorSystem:
        systems.append(make_system(*classes, **options))
        return systems[-1]

    yield make
    for system in systems:
        await system.close()


#: The tests in these folders use real files, threads, databases and sockets.
_ON_REAL_LOOPS = {Path(__file__).with_name(name) for name in ("store", "values")}


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Time limits pass at once, and in the right order however busy the machine is."""
    if item.get_closest_marker("real_loop") or not _ON_REAL_LOOPS.isdisjoint(item.path.parents):
        return {"real loop": asyncio.new_event_loop}
    return {"virtual time": VirtualTimeLoop}
