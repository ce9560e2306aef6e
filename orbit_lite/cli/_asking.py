"""How a verb asks a node. The clients load only when the verb runs, so that its `--help` is quick."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar

from orbit_lite.cli.options import connected, endpoint_option, json_option, run, timeout_option

if TYPE_CHECKING:
    from orbit_lite._admin.clients import Clients
    from orbit_lite.services._remote import Remote


_T = TypeVar("_T")


def asks_node(verb: Callable[..., _T]) -> Callable[..., _T]:
    """Add --endpoint, --cluster-file and --timeout as the argument `node`, and --json as `as_json`."""

    @wraps(verb)
    def with_node(*, endpoint: str, timeout: float, **options: Any) -> _T:
        return verb(node=remote(endpoint, timeout), **options)

    return endpoint_option(timeout_option(json_option(with_node)))


def remote(endpoint: str, timeout: float) -> Remote:
    """Return the node that the options name."""
    from orbit_lite.services._remote import Remote

    return Remote(endpoint, timeout, connected)


def ask(node: Remote, question: Callable[[Clients], Awaitable[_T]], *, leader: bool = False) -> _T:
    """Return the answer of a node, or of the leader of its cluster. Raises OrbitError."""
    from orbit_lite._admin import clients

    return run((clients.ask_leader if leader else clients.ask)(node, question))
