"""A node's actors without a node: every type is hosted here, and there are no others to call."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.actors import ActorRegistry, ActorSystem
from orbit_lite.directory import Placement
from orbit_lite.errors import CommitRefused, NodeNotFound
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId
from orbit_lite.model.records import ChangeSet, Life
from orbit_lite.testing.clock import VirtualTimeLoop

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


@dataclass
class Row:
    epoch: int = 0
    version: int = 0
    state: bytes | None = None
    answers: dict[str, str] = field(default_factory=dict)
    repeated: dict[str, str] = field(default_factory=dict)


class MemoryRecords:
    """The records of durable actors. delay: returns the seconds that the next claim or commit takes."""

    def __init__(self, delay: Callable[[], float] = lambda: 0.0) -> None:
        self.rows: dict[AddressableReference, Row] = {}
        self.delay = delay
        self._waiting: deque[tuple[ChangeSet, asyncio.Future[None]]] = deque()
        self.claims = self.commits = 0

    async def claim(self, actor: AddressableReference) -> Life:
        await asyncio.sleep(self.delay())
        self.claims += 1
        row = self.rows.setdefault(actor, Row())
        row.epoch = self.claims
        return Life(row.epoch, row.version, row.state, dict(row.repeated))

    def commit(self, changes: ChangeSet) -> asyncio.Future[None]:
        self.commits += 1
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((changes, done))
        asyncio.get_running_loop().call_later(self.delay(), self._apply_next)
        return done

    def _apply_next(self) -> None:
        changes, done = self._waiting.popleft()
        rows = [self.rows[change.actor] for change in changes.changes]
        if any((row.epoch, row.version) != (c.epoch, c.read) for row, c in zip(rows, changes.changes, strict=True)):
            done.set_exception(CommitRefused("the actor has a newer life or record"))
            done.exception()  # marks it as read: the caller may not await it
            return
        for row, change in zip(rows, changes.changes, strict=True):
            row.version, row.state = change.version, change.state
            row.answers.update(change.answers)
            row.repeated.update(change.repeated)
        done.set_result(None)

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        return self.rows[actor].epoch == epoch

    def now(self) -> int:
        return 0

    async def recorded(self, actor: AddressableReference) -> tuple[()]:
        return ()

    def on_transaction(self, listener: object, wanted: object) -> None:
        """Do nothing: there are no transactions here."""

    async def answer(self, actor: AddressableReference, call: str) -> str | None:
        return self.rows[actor].answers.get(call)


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
