"""Keeps a node's actors in sync with the replicated directory."""

from __future__ import annotations

import logging
from collections.abc import Callable

from orbit_lite._base.background import Tasks
from orbit_lite.actors import ActorSystem
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.directory.replicated.leases import is_expiry
from orbit_lite.directory.replicated.machine import NodeChange, NodeFull, PlacementChange, Resync
from orbit_lite.model import NodeId

_log = logging.getLogger("orbit_lite.node.homes")


class HomeWatch:
    """Stops this node's actors before they may run elsewhere, and closes streams to nodes that have left the cluster.

    Two events stop actors:

    - The node's lease runs out. The node measures this by its own clock, because the cluster cannot notify a node that
      is cut off.
    - The directory shows that an actor no longer belongs here. Another node may already run the actor then, so it is
      stopped at once.

    Call `start` first. Call `close` after the actors have been closed.

    Args:
        forget: called with the id of each node that has been removed from the cluster.
    """

    def __init__(self, directory: ReplicatedDirectory, actors: ActorSystem, forget: Callable[[NodeId], None]) -> None:
        self._directory = directory
        self._actors = actors
        self._forget = forget
        self._watch = directory.watch()
        self._watch._ignored = PlacementChange  # one entry may have more of them than a watch holds
        self._tasks = Tasks()

    def start(self) -> None:
        """Start watching the directory's changes and this node's lease, in order to stop actors that must leave."""
        self._directory.on_lease_lost = self._lease_lost
        self._tasks.spawn(self._follow(), "follow the directory")

    async def close(self) -> None:
        """Stop watching the directory and this node's lease."""
        self._directory.on_lease_lost = None
        self._watch.close()
        await self._tasks.cancel()

    def _lease_lost(self, left: float) -> None:
        self._tasks.spawn(self._give_way(left), "put actors away")

    async def _give_way(self, left: float) -> None:
        if ended := await self._actors.give_way(left):
            _log.warning("%d actors ended here: they may live on other nodes now", ended)

    async def _follow(self) -> None:
        async for change in self._watch:
            match change:
                case NodeChange(_, node_id, record) if node_id != self._actors.node_id:
                    if record is None or is_expiry(record.register):
                        self._forget(node_id)
                case NodeFull(_, node_id) if node_id == self._actors.node_id:
                    await self._actors.make_room()
                case NodeChange() | Resync() if self._directory.has_lease:  # without a lease, the clock ends all actors
                    await self._give_way(0.0)
