"""A node that refuses calls, passes them on, or is not what it should be."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from orbit_lite.actors.calls.routing import refuse_repeat
from orbit_lite.actors.wire.calls import home_field, write_result
from orbit_lite.errors import OrbitError
from orbit_lite.model import Attempt, InvocationRequest, JsonText, NodeId
from orbit_lite.node.services.actors.shards import ShardsService
from orbit_lite.rpc import Metadata, Server
from orbit_lite.services import ActorsService, OrbitConnectionService


class Node:
    """Answers every call with its name, raises `error`, or passes calls on to `home`.

    is_durable: whether its actors remember the calls that they answered. ids: those of its calls. hangs: how many of
    the next calls get no answer.
    """

    server: Server

    def __init__(self, name: str, *, has_actors: bool = True) -> None:
        self.node_id = NodeId(name)
        self.calls = 0
        self.ids: list[str] = []
        self.is_durable = False
        self.hangs = 0
        self.was_left = asyncio.Event()
        self.error: OrbitError | None = None
        self.home: Node | None = None
        self.url = ""
        self.services: list[Any] = [OrbitConnectionService(self.node_id, self)]
        self.shard_ports: list[int] = []
        if has_actors:
            self.services.append(ShardsService(self.node_id, self.shard_ports))
            self.services.append(ActorsService(self.node_id, self, self))

    def run_at_once(self, *_: object) -> None:
        """Leave all calls to `handle`."""

    pass_on_at_once = run_at_once

    async def handle(
        self,
        request: InvocationRequest,
        *,
        source: NodeId | None,
        attempts: int = 0,
        timeout: float | None = None,
        pass_on: Any = None,
        sink: Callable[[JsonText], Awaitable[None]] | None = None,
    ) -> JsonText:
        self.calls += 1
        self.ids.append(request.call_id)
        if self.hangs:
            self.hangs -= 1
            try:
                await asyncio.Event().wait()
            finally:
                self.was_left.set()
        if self.error is not None:
            raise self.error
        if request.attempt is Attempt.IF_DURABLE and not self.is_durable:
            raise refuse_repeat(request.reference, request.method)
        if self.home is not None:
            answer: JsonText = await pass_on(self.home.node_id, attempts + 1, timeout)
            return answer
        if sink is not None:
            await sink(f'"{self.node_id.key}"')
        return f'"{self.node_id.key}"'

    async def pass_on(
        self, node_id: NodeId, call: bytes, *, attempts: int, timeout: float | None, metadata: Metadata | None = None
    ) -> bytes:
        assert self.home is not None
        return write_result('"passed on"') + home_field(node_id, self.home.url)

    def pass_on_stream(self, *args: Any, **options: Any) -> Any:
        raise NotImplementedError
