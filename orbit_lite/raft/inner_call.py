"""What a handler of a gRPC server must know about the commands and reads that it makes."""

from __future__ import annotations

from orbit_lite._base.runtime.served_scope import served_scope
from orbit_lite.errors import OrbitError, _name_operation
from orbit_lite.model import NodeId


def name_operation(error: OrbitError, method: str, node_id: NodeId) -> None:
    """Record in an error which method of `RaftConsensus` has raised it, for the server's log."""
    _name_operation(error, f"RaftConsensus.{method} on {node_id}")


class InnerCall:
    """A `with` block around a command or a read. It names the operation in its error, for the server's log.

    The block itself runs outside the served call. So the requests that Raft sends to other members do not end at
    the handler's deadline: other callers may share them.

    Args:
        method: the method of `RaftConsensus`, for the server's log.
    """

    __slots__ = ("_method", "_node_id", "_scope", "_token")

    def __init__(self, method: str, node_id: NodeId) -> None:
        self._method = method
        self._node_id = node_id

    def __enter__(self) -> None:
        scope = self._scope = served_scope.get()
        if scope is not None:
            self._token = served_scope.set(None)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, OrbitError):
            name_operation(error, self._method, self._node_id)
        if self._scope is None:
            return
        try:  # noqa: SIM105  # `suppress` would cost three calls for each command
            served_scope.reset(self._token)
        except ValueError:  # the collector closes an abandoned coroutine in another context
            pass
