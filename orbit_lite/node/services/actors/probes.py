"""How callers reach the shards of a node.

A shard's own port only saves a hop. A firewall may block it, and behind address translation another node may answer
there. So a caller probes the port, and uses the node's main port unless the right shard has answered.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any, Final

import betterproto

from orbit_lite import codec
from orbit_lite._base.background import Tasks
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model import NodeId
from orbit_lite.model.shards import read_ports, shard_id
from orbit_lite.rpc import ConnectionPool, Endpoint

_log = logging.getLogger("orbit_lite.shards")

#: Seconds between two probes of a port that is in use, and seconds for the answer.
PROBE_INTERVAL: Final = 2.0
_PROBE_TIMEOUT: Final = 3.0


# Two messages of orbit.lite: to import all of its classes would take a client longer than to connect.
@dataclass(eq=False, repr=False)
class _DescribeShardRequest(codec.Message):
    about: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class ShardDescription(codec.Message):
    shard_id: str = betterproto.string_field(1)
    tags: dict[str, str] = betterproto.map_field(2, "string", "string")  # noqa: RUF009
    has_leases: bool = betterproto.bool_field(3)
    is_gone: bool = betterproto.bool_field(4)
    is_cut_off: bool = betterproto.bool_field(5)


async def describe(pool: ConnectionPool, url: str, timeout: float, about: str = "") -> ShardDescription:
    """Ask the shard that listens at `url` for its id and the ports of its node's shards. Raises OrbitError.

    Args:
        about: the answer also contains the status and the membership token of one node, and this is that node's id.
            Leave it empty to ask about the node to which the shard belongs.
    """
    channel, request = pool.channel(url, retry=False), _DescribeShardRequest(about)
    return await channel.unary_unary("/orbit.lite.Shards/Describe", request, ShardDescription, timeout=timeout)


class Probes:
    """Sends probes in the background: requests that ask a node's port which shard of the node listens there.

    Call `close` to cancel the probes that are still running.
    """

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._tasks = Tasks()

    async def describe(self, url: str, *, is_optional: bool = False) -> tuple[NodeId, tuple[int, ...]]:
        """Ask the shard at `url` for its id and the ports of all shards of its node. Raises OrbitError.

        Args:
            is_optional: True if this node can do without the port. A failed dial is then not logged as a warning.
        """
        channel = self._pool.channel(url, retry=False)
        self._pool.hold(channel.endpoint).is_optional = is_optional
        answer = await describe(self._pool, url, _PROBE_TIMEOUT)
        return NodeId.parse(answer.shard_id), read_ports(answer.tags)

    def ports_of(self, node_id: NodeId, url: str, ports: tuple[int, ...]) -> list[ShardPort]:
        """Return a `ShardPort` for each shard of a node, from shard 1 on. Raises ParseError.

        Args:
            url: the URL of the node's main port.
            ports: the port numbers of those shards.
        """
        main = Endpoint.parse(url)
        return [
            ShardPort(shard_id(node_id, index), replace(main, port=port).url, ports, self)
            for index, port in enumerate(ports, 1)
        ]

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start `work` as a background task, which `close` cancels.

        The task does not inherit the deadline of the code that calls this method.
        """
        return self._tasks.spawn(work, name)

    async def close(self) -> None:
        """Cancel all probes."""
        await self._tasks.cancel()


class ShardPort:
    """Tracks whether the port of one shard of another node is reachable.

    It finds out by probes: requests that ask the port which shard listens there. Probes are sent only while calls
    need the port.
    """

    def __init__(self, shard: NodeId, url: str, ports: tuple[int, ...], probes: Probes) -> None:
        self.shard = shard
        self.url = url
        self._ports = ports
        self._probes = probes
        self._is_usable: bool | None = None
        self._next_probe = 0.0
        self._probe: asyncio.Task[None] | None = None

    def is_usable(self) -> bool:
        """Return whether the shard's port has answered the last probe, a request that tests the port.

        If the next probe is due, also start it in the background.
        """
        if monotonic() >= self._next_probe and self._probe is None:
            self._probe = self._probes.spawn(self._check(), f"probe {self.shard}")
        return bool(self._is_usable)

    def failed(self) -> None:
        """Treat the shard's port as unusable until it answers a probe (a test request) again."""
        self._is_usable, self._next_probe = False, 0.0

    async def _check(self) -> None:
        try:
            found = await self._probes.describe(self.url, is_optional=True)
            problem = "" if found == (self.shard, self._ports) else f"{quote(str(found[0]))} answers there"
        except OrbitError as error:
            problem = error.message
        finally:
            self._probe, self._next_probe = None, monotonic() + PROBE_INTERVAL
        if problem and self._is_usable is not False:
            _log.info("calls to %s use the node's main port instead of %s: %s", self.shard, self.url, problem)
        self._is_usable = not problem
