"""How a node's gRPC server and connection pool differ from those of other programs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from orbit_lite.rpc import ConnectionPool, Server
from orbit_lite.rpc.wire.errors import StatusReply


class NodeServer(Server):
    """The server of a node's shard.

    Args:
        conceal: takes out of a handler's error what its caller must not learn.
        options: the other arguments of `Server`.
    """

    def __init__(self, services: Iterable[Any], conceal: Callable[[BaseException], None], **options: Any) -> None:
        super().__init__(services, **options)
        self._conceal = conceal

    def _status_of(self, error: BaseException) -> StatusReply:
        self._conceal(error)
        return super()._status_of(error)

    def _end_streams(self) -> None:
        """End all streaming calls, so that `drain` does not have to wait for them."""
        self._calls.end_streams()


class NodePool(ConnectionPool):
    """The pool of a node's shard. It refuses a call that finds a long queue, because a node must bound its memory."""

    _bounds_queues = True
