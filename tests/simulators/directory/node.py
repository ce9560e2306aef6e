"""A simulated node: a real directory, and actors that are only names with epochs."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from orbit_lite._base.background import Tasks
from orbit_lite.directory.etcd.directory import EtcdDirectory
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeStatus
from tests.simulators.directory.network import MemoryPeer, MemoryStore, Network


class Node:
    """A simulated node that runs a real `EtcdDirectory`. It implements `Host`, the directory's interface to its node.

    Args:
        post: schedules a callback in the node's event loop.
    """

    def __init__(self, info: NodeInfo, network: Network, post: Callable[..., object], *, incarnation: int = 1) -> None:
        self.info = info
        self.url = info.url
        self.storage = self.waits = ""
        self.refusal: OrbitError | None = None
        self.is_alive = True
        self.watch_lag = 0.0
        #: The actors that run here, with their epochs.
        self.actors: dict[AddressableReference, int] = {}
        self.directory = EtcdDirectory(
            MemoryStore(network, self),
            partial(MemoryPeer, network, self),
            self,
            incarnation=incarnation,
            lease_duration=network.lease_duration,
        )
        self._post = post
        self._ending: tuple[dict[AddressableReference, int], float] = {}, 0.0
        self._tasks = Tasks()
        network.hosts[self.url] = self
        post(self.directory.start)

    def post(self, callback: Callable[..., object], *arguments: Any) -> None:
        if self.is_alive:
            self._post(callback, *arguments)

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self.post(lambda: self._tasks.spawn(work(), f"work of {self.url}"))

    async def active(self, addressable_type: str) -> list[AddressableReference]:
        return list(self.actors)

    async def give_way(self, left: float) -> None:
        if self.directory.permit() is None:
            self._ending, self.actors = (self.actors, asyncio.get_running_loop().time() + left), {}

    def forget(self, node_id: NodeId) -> None:
        """Do nothing: the simulation keeps no connections."""

    def refuse_to_run(self, reason: OrbitError) -> None:
        self.refusal = reason

    def runs(self, actor: AddressableReference, epoch: int, now: float) -> bool:
        """Return whether code of the actor may be running on this node.

        That is so if the directory lets this node run the actor under `epoch`, the number of its activation. It is also
        so shortly after the node has lost its lease, while the actor may still be in `on_deactivate`.
        """
        ending, until = self._ending
        return self.is_alive and (self.directory.epoch_of(actor) == epoch or (actor in ending and now < until))

    def kill(self) -> None:
        """Stop the node at once, without a message to etcd or to other nodes."""
        self.spawn(partial(self.directory.stop, 0.0))
        self.is_alive = False

    async def shut_down(self, draining: float = 0.0) -> None:
        """Announce that the node is draining, wait for `draining` seconds, and stop its directory cleanly."""
        self.info = dataclasses.replace(self.info, status=NodeStatus.DRAINING)
        self.directory.session.announce()
        await asyncio.sleep(draining)
        await self.directory.stop()
        self.is_alive = False
