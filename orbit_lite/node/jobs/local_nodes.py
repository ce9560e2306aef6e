"""The nodes that run in this process. Launches of jobs go to them before they look for another cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite.actors.ports import ActorCaller

if TYPE_CHECKING:
    from orbit_lite.node.client.blocking import BlockingClient


class Entry(NamedTuple):
    """A node in this process through which jobs can be launched.

    Attributes:
        caller: calls actors through the node.
        hosts: returns whether the node hosts an actor type.
        is_in_memory: whether it is a test's in-memory node or cluster.
        blocking: returns the node's client for synchronous code. None if it needs no such client.
    """

    caller: ActorCaller
    hosts: Callable[[str], bool]
    is_in_memory: bool
    blocking: Callable[[], BlockingClient] | None


class LocalNodes:
    """The registry of the nodes that run in this process. Any thread may use it. In a forked child it is empty."""

    def __init__(self) -> None:
        self._entries: dict[ActorCaller, Entry] = {}
        reset_after_fork[self] = LocalNodes._clear

    def _clear(self) -> None:
        self._entries.clear()

    def add(
        self,
        caller: ActorCaller,
        hosts: Callable[[str], bool],
        *,
        is_in_memory: bool = False,
        blocking: Callable[[], BlockingClient] | None = None,
    ) -> None:
        """Register a node, so that jobs can be launched through it. `Entry` describes the arguments."""
        self._entries[caller] = Entry(caller, hosts, is_in_memory, blocking)

    def discard(self, caller: ActorCaller) -> None:
        """Unregister the node that was added with `caller`, if any, so that no more jobs are launched through it."""
        self._entries.pop(caller, None)

    def find(self, actor_type: str) -> Entry | None:
        """Return the most recently registered node that hosts the actor type.

        If no node hosts it, return the most recently registered in-memory test node, or None if there is none.
        """
        in_memory = None
        for entry in reversed(self._entries.copy().values()):
            if entry.hosts(actor_type):
                return entry
            if in_memory is None and entry.is_in_memory:
                in_memory = entry
        return in_memory


local_nodes = LocalNodes()
