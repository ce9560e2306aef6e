"""Keeps the connections to the other members open before they are needed.

A draining member has closed its port, and serves Raft only on open connections. Without these, a new leader could not
tell it of commits, and a follower could not forward to it. A member that starts during the drain has none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any

from orbit_lite._base.backoff import Backoff
from orbit_lite.model import NodeId
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.members.removals import saved_removal
from orbit_lite.raft.ports import DialingTransport, LogStore

#: Delays between the dials of a member that cannot be reached. The next member of a deploy may drain a second later.
_REDIAL = Backoff(0.1, 0.5)


@dataclass(eq=False, repr=False)
class Standby:
    """Keeps a voter connected to all members, and a learner to all voters.

    Each member is dialled in a task of its own, so that a silent member delays no other.

    Attributes:
        links: the node's transport.
        is_wanted: returns whether connections should be open now.
    """

    core: RaftCore
    links: DialingTransport
    store: LogStore
    spawn: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]
    is_wanted: Callable[[], bool]
    _kept: set[NodeId] = field(default_factory=set)

    async def run(self) -> None:
        """Follow the members until this is cancelled."""
        while True:
            for member in self.core.configuration.members:
                node_id = member.node_id
                if node_id not in self._kept and self._is_target(node_id):
                    self._kept.add(node_id)
                    self.spawn(self._keep(node_id))
            await asyncio.sleep(self.core.config.heartbeat_interval)

    def _is_target(self, node_id: NodeId) -> bool:
        configuration = self.core.configuration
        pair = {self.core.node_id, node_id}
        if not self.is_wanted() or len(pair) == 1 or pair.isdisjoint(configuration.voters):
            return False
        if not pair <= configuration.voters | configuration.learners:
            return False
        # Only its store tells a replacement from the removed process, to which an early connection might lead.
        return node_id in self.store.peers() or not saved_removal(self.store, node_id)

    async def _keep(self, node_id: NodeId) -> None:
        failures = 0
        while self._is_target(node_id):
            try:
                await self.links._stand_by(node_id)
            except Exception:  # noqa: BLE001  # a spare connection must not end consensus; a request reports the error
                failures += 1
                await asyncio.sleep(_REDIAL.after(failures, 0.5))
            else:
                failures = 0
                await asyncio.sleep(self.core.config.heartbeat_interval)
        self.links._stand_down(node_id)
        self._kept.remove(node_id)
