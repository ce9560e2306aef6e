"""Membership in a cluster without consensus, where nodes announce themselves and names decide where actors live.

When a node joins or leaves, some actors move. As long as both nodes can communicate, an actor stops on the old node
before it starts on the new one. A joining node accepts calls once all others have answered, and they answer once they
have stopped the actors that move to it. A leaving node stops its actors before it notifies the others.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import replace

from orbit_lite._base.background import Tasks
from orbit_lite.directory import Placement
from orbit_lite.directory.announced.directory import AnnouncedDirectory
from orbit_lite.model import NodeId
from orbit_lite.node.admin.status.readiness import Facts
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.node.cluster.announcer import Announcer
from orbit_lite.node.cluster.ports import Membership
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part

_log = logging.getLogger("orbit_lite.node.announced")

#: Seconds that a stopping node spends notifying its peers.
_FAREWELL = 0.5
#: Seconds that a starting node waits for its seeds, and that its peers wait for actors that move to it to stop.
_JOIN = 3.0
_MOVE = 1.0
#: Seconds that actors get to stop on a draining node before they may live elsewhere.
_LEAVE = 0.5


class AnnouncedMembership(Membership):
    """The `Membership` of a node that has neither Raft nor an external directory (the setting `directory`).

    Such nodes learn of each other by regularly sending each other their own descriptions, called announcements.
    """

    agrees_on_homes = False
    directory: AnnouncedDirectory

    def __init__(self, node: LocalNode) -> None:
        config = node.config
        self.directory = AnnouncedDirectory(
            node.node_id,
            lease_duration=config._lease_duration,
            placement=Placement(config.placement),
            seeds={**config.partners, **config.seed_nodes},
        )
        self._node = node
        self._announcer = Announcer(
            node.announcement,
            self.directory.table,
            node.pool,
            interval=config.announce_interval,
            changed=lambda other: self._moves.spawn(self._make_way(), f"make way for {other.id}"),
            gone=lambda node_id: node.peers.forget(node_id),  # noqa: PLW0108  (`peers` comes later)
        )
        self._moves = Tasks()

    @property
    def presence(self) -> Part:
        return Part("announcements", start=self._join, drain=self._retreat, share=0.2, close=self._leave)

    def facts(self, facts: Facts) -> Facts:
        """Return a copy of `facts`, from which the node's readiness is judged, with `refusal` filled in.

        That field says why the other nodes refuse to admit this node. It is empty if they do not refuse.
        """
        return replace(facts, refusal=self._announcer.refusal)

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the list of seed nodes, and start sending this node's description to the new seeds."""
        self.directory.table.set_seeds({**self._node.config.partners, **seeds})
        for endpoint in seeds.values():
            self._announcer.add(endpoint, is_seed=True)

    # ------------------------------------------------------------ this node

    async def _join(self) -> None:
        self._describe()
        await self._announcer.start(self._node.config.seed_nodes.values(), timeout=_JOIN)

    def _describe(self) -> None:
        self.directory.table.set_self(self._node.info, incarnation=self._node.incarnation)

    def tell(self) -> None:
        """Notify the other nodes at once that this node's actor types have changed."""
        self._describe()
        self._announcer.announce_soon()

    async def _retreat(self, limit: float) -> None:
        """Tell the other nodes that this node is draining, so that they assign no more actors to it.

        If another node is active, this node stops its actors first, because that node may start them at once.
        """
        actors = self._node.actors
        try:
            if sum(view.is_active for view in self.directory.members()) > 1:
                # The other nodes run our actors as soon as we tell them, so the actors stop first. Calls wait
                # meanwhile.
                actors.hold()
                await actors.leave(min(limit, _LEAVE))
            self._node._claims_its_actors = False
            self._describe()
            await self._announcer.announce_now(limit)
        finally:
            actors.let_in()

    async def _leave(self) -> None:
        if self._node.info.url:  # else it never served
            self._describe()
            await self._announcer.announce_now(_FAREWELL)
        await self._announcer.close()
        await self._moves.cancel()

    # ------------------------------------------------------------ other nodes

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Admit another node to the cluster, after that node has sent its description in `announcement`.

        Some of this node's actors may now be assigned to the new node. Wait briefly until they have stopped here. See
        `Announcer.hear` for the checks and errors.
        """
        await self._announcer.hear(announcement, host=host)
        if self._moves.running:
            await asyncio.wait(list(self._moves.running), timeout=_MOVE)

    async def _make_way(self) -> None:
        """Deactivate the actors on this node that are now assigned to another node.

        The assignment changes when a node joins, or when a node changes the actor types that it hosts.
        """
        if count := await self._node.actors.move_out():
            _log.info("%d actors ended here, because their place is on another node now", count)
