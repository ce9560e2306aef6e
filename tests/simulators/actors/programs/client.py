"""The real `OrbitClient` and the real service for its transactions, with the simulated network between them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, aclosing, asynccontextmanager, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from orbit_lite._base.backoff import FAILOVER
from orbit_lite.actors.call_ids import call_ids
from orbit_lite.actors.wire.calls import read_call, write_result
from orbit_lite.model import NodeId
from orbit_lite.node.client import client, nodes
from orbit_lite.node.client import transactions as _transactions
from orbit_lite.node.services.queries import QueriesService
from orbit_lite.node.services.transactions.coordination import TransactionsService
from orbit_lite.node.testing.simulation.member import Member, call_actor, stream_actor
from orbit_lite.node.testing.simulation.network import Network
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World
from orbit_proto.orbit import lite

#: Seconds for a request without a limit of its own, and for one that stays open.
_REQUEST_TIMEOUT, _FOREVER = 10.0, 1e6


@contextmanager
def virtual_clock(world: World) -> Iterator[None]:
    """Within the block, make the modules of `OrbitClient` read the simulation's clock instead of `monotonic`."""
    with ExitStack() as patches:
        for module in (client, nodes, _transactions):
            patches.enter_context(patch.object(module, "monotonic", lambda: world.now))
        yield


class Clients:
    """A simulated process that holds one `OrbitClient` for each node, connected to that node."""

    def __init__(self, network: Network[Member]) -> None:
        self.process = Process(network.world, "clients")
        self.network = network
        self._clients: dict[NodeId, client.OrbitClient] = {}
        self._services: WeakKeyDictionary[Member, TransactionsService] = WeakKeyDictionary()

    def of(self, node_id: NodeId) -> client.OrbitClient:
        """Return the `OrbitClient` that is connected to this node. Call this only from code in `self.process`."""
        if node_id not in self._clients:
            line: Any = _Line(self, node_id)
            entrance = nodes.Nodes(line.url, line, lambda _: line, _REQUEST_TIMEOUT)
            session = SimpleNamespace(nodes=entrance, ids=call_ids(), coordinators=_transactions.Coordinators(line))
            made = self._clients[node_id] = client.OrbitClient(line.url, request_timeout=_REQUEST_TIMEOUT)
            made._sessions.current = lambda: session  # type: ignore[method-assign,assignment,return-value]
        return self._clients[node_id]

    def service(self, member: Member) -> TransactionsService:
        """Return the `TransactionsService` through which clients run transactions on the simulated node `member`."""
        if member not in self._services:
            self._services[member] = TransactionsService(member.system.transactions)
        return self._services[member]


class _Line:
    """Connects an `OrbitClient` to one node over the simulated network, in place of gRPC.

    This one object stands in for the client's connection pool, its channel, and its record of the node.
    """

    policy = SimpleNamespace(failover=FAILOVER)

    def __init__(self, clients: Clients, node_id: NodeId) -> None:
        self.url = f"http://{node_id.key}.invalid"
        self.endpoint = self
        self._clients = clients
        self._network = clients.network
        self._node_id = node_id

    def channel(self, _: str, *, retry: bool) -> _Line:
        return self

    def hold(self, _: object) -> _Line:
        return self

    def shard_for(self, _: object) -> _Line:
        return self

    def _report_quiet_to(self, _: object) -> None:
        """Do nothing, since simulated calls have no connection that could fall silent."""

    def _take_metadata_from(self, _: object) -> None:
        """Do nothing, since simulated calls have no metadata."""

    def _renew_metadata(self) -> None:
        """Do nothing. A real pool recomputes the metadata of its calls here, but simulated calls have none."""

    def must_resend(self, *_: object) -> bool:
        return False

    async def _call(self, work: Callable[[Member], Awaitable[Any]], timeout: float | None) -> Any:
        await asyncio.sleep(0)  # as when it waits for a connection: a request that is cancelled here is never sent
        limit = _REQUEST_TIMEOUT if timeout is None else timeout
        return await self._network.call(self._clients, self._node_id, work, timeout=limit)

    async def ask(self, call: bytes, timeout: float) -> bytes:
        request, _ = read_call(call)
        return write_result(await self._call(lambda member: call_actor(member, request, 0, timeout), timeout))

    async def stream(self, call: bytes, *, timeout: float) -> AsyncGenerator[bytes, None]:
        values = stream_actor(self._network, self._clients, self._node_id, read_call(call)[0], timeout)
        async with aclosing(values):
            async for value in values:
                yield write_result(value)

    async def unary_unary(
        self, route: str, request: Any, _: type, *, timeout: float | None = None, **__: object
    ) -> Any:
        """Call a method of `orbit.lite.Transactions` or `orbit.lite.Queries`."""

        def service(member: Member) -> object:
            is_query = route.startswith("/orbit.lite.Queries/")
            return QueriesService(member.system, lambda _: None) if is_query else self._clients.service(member)

        method = re.sub(r"\B(?=[A-Z])", "_", route.rpartition("/")[2]).lower()
        if isinstance(request, bytes):
            request = (lite.CommitRequest if method == "commit" else lite.TransactedCall).FromString(request)
        return await self._call(lambda member: getattr(service(member), method)(request), timeout)

    @asynccontextmanager
    async def request(self, *_: object) -> AsyncIterator[_Attend]:
        """Open a simulated `Attend` call: the stream that a client keeps open to show its node that it is alive."""
        call = _Attend(self._clients, self._node_id)
        try:
            yield call
        finally:
            await call.replies.aclose()


class _Attend:
    """A simulated `Attend` call: the open stream by which a client shows its node that it is alive."""

    def __init__(self, clients: Clients, node_id: NodeId) -> None:
        self._clients = clients
        self._request: Any = None
        self.replies = clients.network.stream(clients, node_id, self._serve, timeout=_FOREVER)

    async def send_message(self, request: object, *, end: bool) -> None:
        self._request = request

    async def _serve(self, member: Member, send: Callable[[object], Awaitable[None]]) -> None:
        async with aclosing(self._clients.service(member).attend(self._request)) as replies:
            async for reply in replies:
                await send(reply)

    def __aiter__(self) -> AsyncIterator[object]:
        return self.replies
