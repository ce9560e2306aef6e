"""The side of the directory that answers other nodes.

As the owner of partitions, a node says where their actors live. As a host, it reports its actors to new owners.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from typing import Any

from orbit_lite.directory.etcd.keys import Member, Owner, member_key, partition_of
from orbit_lite.directory.etcd.ports import Answer, Page, Peer
from orbit_lite.directory.etcd.session import Session
from orbit_lite.directory.etcd.tables import Table
from orbit_lite.directory.placement import Placement
from orbit_lite.errors import ClusterError, OrbitError, Status
from orbit_lite.model import NodeId, NodeInfo
from orbit_lite.model.actor_text import actor_to_text

_log = logging.getLogger("orbit_lite.directory")

#: Nodes that a new owner asks at a time.
_FAN_OUT = 32
#: Actors in a page of a report: with the longest names it stays below the usual limit of 4 MiB for a message.
_PAGE = 500


def most_holdings(info: NodeInfo) -> int:
    """Return how many actors the directory may place on a node at once.

    The result is above the node's limit of active actors, because an actor is also placed on the node shortly before it
    starts and shortly after it stops.
    """
    return 2 * (info.capabilities.max_addressables or 1_000_000) + 10_000


class Partitions:
    """Serves the partitions of the actor directory that this node owns.

    It keeps tables of which node hosts each actor in those partitions. It also answers the directory calls of other
    nodes, by implementing the interface `Peer`.

    Args:
        connect: returns a client for the `Peer` of the node at a URL.
        spawn: runs a task until the directory stops.
    """

    def __init__(
        self,
        session: Session,
        placement: Placement,
        connect: Callable[[str], Peer],
        spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self.tables: dict[Owner, Table] = {}
        self._session = session
        self._view = session.view
        self._placement = placement
        self._connect = connect
        self._spawn = spawn
        self._rebuilds: dict[Owner, asyncio.Task[None]] = {}
        self._owners = self._view.owners
        self._life = 0
        self._purged = 0

    def peer(self, member: Member) -> Peer:
        """Return the `Peer` through which to ask a member: a client, or this object if the member is this node."""
        return self if member.life == self._life else self._connect(member.info.url)

    def follow(self) -> None:
        """Update this node's placement tables after the owners of the partitions have changed.

        Drop the tables of the partitions that this node no longer owns. For each partition that it has gained, start a
        table in the background, by asking all members which actors they host.
        """
        owners, registration = self._view.owners, self._session.holdings.life
        if owners is self._owners and registration == self._life:
            return
        self._owners, self._life = owners, registration
        own: dict[Owner, list[int]] = {}
        for partition, owner in enumerate(owners):
            if registration and owner.life == registration:
                own.setdefault(owner, []).append(partition)
        for owner in [owner for owner in self.tables if owner not in own]:
            del self.tables[owner]
            self._rebuilds.pop(owner).cancel()
        for owner, partitions in own.items():
            if (table := self.tables.get(owner)) is not None:
                table.partitions = {number: kept for number, kept in table.partitions.items() if number in partitions}
            else:
                table = self.tables[owner] = Table(owner, partitions, self._view, self._placement)
                self._rebuilds[owner] = self._spawn(self._rebuild(table), "rebuild partitions")

    async def purge(self) -> None:
        """Forget where actors were placed, if their nodes have left the cluster and have certainly stopped them.

        This goes through all directory partitions that this node owns, and yields to the event loop after each.
        """
        if self._purged != self._view.endings:
            self._purged = self._view.endings
            for table, partition in [(own, each) for own in self.tables.values() for each in own.partitions]:
                table.purge(partition)
                await asyncio.sleep(0)

    def node_of(self, registration: int) -> NodeId | None:
        """Return the node that has this registration id (the id of its lease in etcd).

        Return None if the registration is unknown, or has ended and all its actors have certainly stopped.
        """
        member = (
            self._view.suspects[registration][0]
            if registration in self._view.suspects
            else self._view.live.get(registration)
        )
        return None if member is None else member.info.id

    def host_of(self, actor: str, epoch: int) -> NodeId | None:
        """Return the node that may run the actor under this epoch.

        Return None if there is no such node, or if this node does not own the actor's partition.
        """
        table = self.tables.get(self._owners[partition := partition_of(actor)])
        entry = None if table is None else table.partitions.get(partition, {}).get(actor)
        return self.node_of(entry[0]) if entry is not None and entry[1] == epoch else None

    # ------------------------------------------------------------ Peer

    async def locate(self, owner: Owner, actor: str, asker: int) -> Answer:
        """Answer another node's question which node hosts an actor. See `Peer.locate` for the arguments.

        If this node does not serve the actor's partition now, or cannot name a host yet, the answer says why the asking
        node has to wait.
        """
        table = self.tables.get(owner)
        if table is None or partition_of(actor) not in table.partitions or self._session.lease.permit() is None:
            return Answer(waits="its partition is getting a new owner")
        return table.locate(actor, asker)

    async def vacate(self, actor: str, epoch: int) -> None:
        """Forget the actor's host, if this node owns the actor's partition and the actor still has this epoch."""
        partition = partition_of(actor)
        if (table := self.tables.get(self._owners[partition])) is not None and partition in table.partitions:
            table.vacate(actor, epoch)

    async def report(self, owner: Owner, partitions: Sequence[int], registration: int) -> AsyncGenerator[Page, None]:
        """Yield the actors that this node hosts in these partitions, for the partitions' new owner.

        The list comes in pages. There is at least one page, which may be empty.

        Raises ClusterError if `registration` is not the id of this node's current registration, or if this node does
        not learn of the new owner from etcd in time.
        """
        session = self._session
        if not await session.wait_for(lambda: session.holdings.may_report(owner, registration)):
            raise ClusterError(f"this node has another life, or lacks term {owner.term}", code=Status.UNAVAILABLE)
        actors = session.holdings.report(set(partitions)) if partitions else []
        is_settled = self._view.is_settled
        for start in range(0, len(actors) or 1, _PAGE):
            if start:
                await asyncio.sleep(0)  # a long report must not delay the renewal of the lease
            yield Page([(actor_to_text(actor), epoch) for actor, epoch in actors[start : start + _PAGE]], is_settled)

    # ------------------------------------------------------------ a new owner

    async def _rebuild(self, table: Table) -> None:
        loop, view, session = asyncio.get_running_loop(), self._view, self._session
        began = loop.time()
        failing: dict[int, float] = {}  # since when
        for rounds in itertools.count(1):
            missing = [registration for registration in table.missing if registration in view.live]
            queue = iter(missing)
            async with asyncio.TaskGroup() as askers:
                for _ in missing[:_FAN_OUT]:
                    askers.create_task(self._collect(table, queue))
            if not table.missing and (senior := view.senior) is not None:
                await self._ask(table, senior, ())  # it may be settled by now
            if table.check():
                break
            failing = {
                registration: failing.get(registration, loop.time())
                for registration in missing
                if registration not in table.reported
            }
            overdue = loop.time() - session.lease_duration
            await self._eject(table, [registration for registration, since in failing.items() if since < overdue])
            await asyncio.sleep(session.pause(rounds))
        session.survivors = ()  # this node reaches them all
        _log.debug("= %d partitions were rebuilt in %.2f s", len(table.partitions), loop.time() - began)

    async def _collect(self, table: Table, queue: Iterator[int]) -> None:
        for registration in queue:
            if (member := self._view.live.get(registration)) and await self._ask(table, member, list(table.partitions)):
                table.reported.add(registration)

    async def _ask(self, table: Table, member: Member, partitions: Sequence[int]) -> bool:
        """Ask a member which actors it hosts in these directory partitions, and add those actors to `table`.

        Return whether the member's whole list has arrived.
        """
        room = most_holdings(member.info)
        try:
            async with contextlib.aclosing(self.peer(member).report(table.owner, partitions, member.life)) as pages:
                async for page in pages:
                    if (room := room - max(1, len(page.actors))) < 0:
                        return False
                    table.take(member.life, page)
        except OrbitError as error:
            _log.debug("= %s did not report its actors: %s", member.info.id, error)
            return False
        return True

    async def _eject(self, table: Table, registrations: Sequence[int]) -> None:
        """Expel nodes that still renew their leases in etcd, but have not answered this node for a lease duration.

        A node that takes over a directory partition must get a list of actors from every member before it can place
        actors. A member that never answers would block it forever. So this deletes such members' keys in etcd, which
        removes them from the cluster.

        But the fault may lie with this node, if it is cut off from the others. So there are two safeguards:

        - This node expels nobody unless more members have answered it than have stayed silent.
        - If this node has lost its own lease earlier, another member may have expelled it. This node then spares all
          nodes that were members at that time, so that two nodes do not keep expelling each other.
        """
        if len(table.reported) <= len(registrations):
            return
        for registration in registrations:
            if (
                registration not in self._session.survivors
                and (member := self._view.live.get(registration)) is not None
            ):
                _log.warning("%s does not answer at %s, and is ejected", member.info.id, member.info.url)
                try:
                    await self._session.store.delete(member_key(member.info.id), registration)
                except OrbitError as error:
                    _log.debug("= %s is ejected later: %s", member.info.id, error)
