"""A node in memory for tests of actors: it needs no port, no file and, in virtual time, no waiting.

@virtual_time
async def test_an_unpaid_bill_is_chased_after_30_days() -> None:
    async with MemoryNode(actors=[Bill]) as node:
        await node.actor(Bill, "77").send()
        await asyncio.sleep(30 * 86_400)
        assert await node.actor(Bill, "77").reminders() == 1
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar

import orbit_lite.node  # noqa: F401  # it teaches actors protobuf's messages, as a real node has them
from orbit_lite.actors import ActorAccess, ActorCaller, ActorRegistry, ActorSystem
from orbit_lite.directory import AnnouncedDirectory
from orbit_lite.durable._deliveries import Deliveries
from orbit_lite.durable._journal import Journal
from orbit_lite.durable._lone import LoneLog
from orbit_lite.durable._machine import RecordsMachine
from orbit_lite.errors import ConfigurationError, NodeNotFound
from orbit_lite.model import (
    AddressableReference,
    InvocationRequest,
    Json,
    JsonText,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    Outcome,
)
from orbit_lite.testing.clock import run

__all__ = ["MemoryNode"]

_ActorClass = TypeVar("_ActorClass", bound=type)
_Result = TypeVar("_Result")

_ID = NodeId("memory")


class _NoOthers:
    """The invoker of a node that has no peers."""

    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        raise NodeNotFound(str(node_id))

    def stream(self, node_id: NodeId, request: InvocationRequest, *, timeout: float) -> AsyncGenerator[JsonText, None]:
        raise NodeNotFound(str(node_id))


class _Caller:
    """Makes the calls of references, which stay valid when the node restarts."""

    def __init__(self, node: MemoryNode) -> None:
        self._node = node

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        return await self._node.system.invoke(reference, method, args, timeout=timeout)

    def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        return self._node.system.stream(reference, method, args, timeout=timeout)

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        return await self._node.system.run_transaction(function, args, id=id, timeout=timeout)

    async def outcome(self, id: str) -> Outcome:
        return await self._node.system.outcome(id)


class MemoryNode(ActorAccess):
    """Hosts actors as an `OrbitNode` does, with state, transactions and recorded calls. Use it as `async with`.

    actors: classes to host, as `register` takes them. The node's clock starts at the current time and follows the event
    loop's.
    """

    def __init__(self, *, actors: Iterable[type] = ()) -> None:
        self._registry = ActorRegistry()
        self._directory = AnnouncedDirectory(_ID)
        self._machine = RecordsMachine()
        self._lives = 0
        self._began = 0.0
        self._system: ActorSystem | None = None
        self._caller = _Caller(self)
        for cls in actors:
            self.register(cls)

    def register(self, cls: _ActorClass, /, **given: Any) -> _ActorClass:
        """Host an actor class. given: constructor arguments, as in `register(Account, mailer=mailer)`."""
        self._registry.register(cls, **given)
        info = NodeInfo(_ID, "", 0, NodeCapabilities(self._registry.types))
        self._directory.table.set_self(info)
        return cls

    def _way(self) -> ActorCaller:
        return self._caller

    @property
    def system(self) -> ActorSystem:
        """The actors of the node's current life. Raises ConfigurationError if the node is not running."""
        if self._system is None:
            raise ConfigurationError(
                "the node does not run: put @virtual_time on the test, or use `async with MemoryNode(…) as node`"
            )
        return self._system

    def _now(self) -> int:
        return int((self._began + self._loop.time()) * 1000)

    def play(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Start the node, run a coroutine in virtual time, and return its result."""

        async def scene() -> _Result:
            async with self:
                return await work

        return run(scene())

    async def restart(self) -> None:
        """Stop all actors and restart the node. Only saved state survives."""
        await self._stop()
        await self._start()

    async def _start(self) -> None:
        self._lives += 1
        self.records = Journal(
            LoneLog(self._machine), self._machine, name=f"{_ID}/{self._lives}", clock=self._now, now=self._now
        )
        self._system = ActorSystem(
            _ID, registry=self._registry, invoker=_NoOthers(), directory=self._directory, records=self.records
        )
        await self._system.start()
        # Nobody sets this clock, so the node can sleep until the next call is due.
        self._deliveries = Deliveries(self.records, self._machine, leads=lambda: True, longest_pause=math.inf)
        self._deliveries.start(self._system)

    async def _stop(self) -> None:
        if self._system is not None:
            await self._deliveries.close()
            await self._system.close()
            await self.records.close()
            self._system = None

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        self._began = time.time() - self._loop.time()
        await self._start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._stop()
        self._machine.close()
