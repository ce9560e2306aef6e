"""A node's membership in a cluster whose directory is in etcd or PostgreSQL.

If a node is killed and restarts at once, its actors restart one `failover_timeout` after its start. After a crash, new
actors in its partitions wait 1.7 times `failover_timeout`. A node whose key or lease is deleted stops its actors, and
registers again. A node with state in Raft loses its actors after `lease_duration` without a quorum. If a node reaches
etcd, but others cannot reach it, its actors are unavailable until a partition's new owner removes it after
`failover_timeout`. An only node that pauses at a `breakpoint()` keeps its lease, and only the actors in further shards
restart.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from orbit_lite._base.system.shell import shell_word
from orbit_lite.directory import Placement
from orbit_lite.directory.etcd.directory import EtcdDirectory
from orbit_lite.directory.etcd.service import DirectoryPeerClient, DirectoryPeerService
from orbit_lite.directory.etcd.session import PATIENCE
from orbit_lite.directory.etcd.standby import stand_by
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.directory.replicated.service import StuckService
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from orbit_lite.node.admin.status.diagnosis import Contact
from orbit_lite.node.admin.status.readiness import Facts
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.node.cluster.consensus import ReplicatedState
from orbit_lite.node.cluster.directory_server import connect, place_of
from orbit_lite.node.cluster.ports import Membership
from orbit_lite.node.cluster.reachability import Reachability
from orbit_lite.node.cluster.replicated import DIRECTORY_TAG, directories_of
from orbit_lite.node.cluster.storage import NO_STORAGE
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part
from orbit_lite.node.settings.node_config import failover_of
from orbit_lite.services.callers import check_name, check_node

_log = logging.getLogger("orbit_lite.node")

#: Seconds between two attempts to reach the Raft group.
_RETRY = 0.2
#: The largest cluster, in members, in which a node with a blocked event loop reports that to the others.
_MOST_CONTACTS = 16


class EtcdMembership(Membership):
    """The `Membership` of a node whose directory of actors is in etcd or PostgreSQL.

    It also implements `Host`, the interface through which the directory gets what it needs from its node.

    Args:
        url: the value of the setting `directory`.
        identity: returns a text that identifies where the node saves its actors' records; see `Storage.identity`.
    """

    directory: EtcdDirectory

    def __init__(
        self, node: LocalNode, raft: ReplicatedState | None, url: str, identity: Callable[[], str | None]
    ) -> None:
        config = node.config
        lease = failover_of(config)
        self._node = node
        node._membership_token = secrets.token_hex(12)
        self._identity = identity
        self._place = place_of(url)
        self._server = connect(url, config)
        self._connect_again = self._server.store_for_thread
        self._claim = None if raft is None else _RaftClaim(node, raft, self._place)
        self._was_ready = False
        self.refuse_to_run = node.refuse_to_run
        directory = self.directory = EtcdDirectory(
            self._server.store,
            partial(DirectoryPeerClient, node.pool, max(lease, config._lease_duration) * PATIENCE),
            self,
            incarnation=node.incarnation,
            lease_duration=lease,
            placement=Placement(config.placement),
        )
        self._reachability = Reachability(node, directory)
        self.set_seeds(config.seed_nodes)
        self.foundation = (
            Part("etcd", close=self._server.close),
            Part(
                "directory",
                services=[
                    DirectoryPeerService(directory.partitions, check_node, check_name),
                    StuckService(directory.note_stuck, check_node, check_name),
                ],
                start=self._start,
                drain=self._leave,
                close=self._close,
                samples=directory.samples,
            ),
        )

    # ------------------------------------------------------------ Membership

    def facts(self, facts: Facts) -> Facts:
        """Return a copy of `facts`, from which the node's readiness is judged, with the state of the directory added.

        The copy says whether the node has its lease (its permission to run actors), and what problem the directory has.

        The directory is split into partitions, each owned by one node. A problem with some partitions must not make all
        nodes unready, because the other partitions still work. So a node that was ready once stays ready while a
        partition is rebuilt. And if partitions have no owner, only the node that is responsible for assigning owners
        becomes unready.
        """
        directory, session = self.directory, self.directory.session
        has_lease = directory.permit() is not None
        cold_start = "" if self._was_ready else directory.cold_start
        waits = (directory.stalled or cold_start) if has_lease else session.problem
        self._was_ready |= has_lease and not waits
        problem = waits and f"the directory at {self._place} does not serve this node: {waits}"
        problem = self._reachability.problem or problem
        return replace(facts, superseded=str(session.failure or ""), has_lease=has_lease, directory=problem)

    @property
    def has_lost_lease(self) -> bool:
        return self.directory.session.lease.is_lost

    def tell(self) -> None:
        """Register this node's current actor types and tags in the directory."""
        self.directory.session.announce()

    def stuck_contacts(self) -> Sequence[str]:
        """Return the URLs of the other members, which this node notifies if its event loop is blocked.

        Members do not pass such a report on, so the node would have to call every one of them. In a large cluster those
        are too many calls, and the list is empty.
        """
        members = self.directory.session.view.live.copy().values()
        others = [member.info.url for member in members if member.info.id != self._node.node_id]
        return others if len(others) < _MOST_CONTACTS else ()

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the seed nodes. They supply the addresses of nodes that are not registered in the directory."""
        self.directory.seeds = {**self._node.config.partners, **seeds}

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Handle the announcement with which another node introduces itself. Raise ClusterError if it hosts actors.

        Only nodes without the setting `directory` send announcements. Such a node does not use this cluster's
        directory, so the same actor could run both on that node and in this cluster.
        """
        if announcement.node.capabilities.addressable_types:
            raise ClusterError(
                f"the members of this cluster register in a directory: start {announcement.node.id} with "
                f"--directory {shell_word(self._place)}"
            )

    async def examine(self) -> Sequence[Contact]:
        """Return the state of this node's connection to each endpoint of etcd, for diagnosis."""
        return await self._server.examine()

    def _start(self) -> None:
        registry = self._node.actors.registry
        for actor_type in map(registry.get, registry.types):
            if actor_type is not None and actor_type.state is not None and self._identity() is None:
                raise ConfigurationError(f"{actor_type.name} has a durable `state`, but {NO_STORAGE}")
        self.directory.start()
        self.directory.spawn(stand_by(self.directory.session, self._connect_again), "stand by")
        self.directory.spawn(self._reachability.watch(), "check the advertised address")
        if self._claim is not None:
            self.directory.spawn(self._claim.take(), "replace the directory of Raft")

    async def _leave(self, _: float) -> None:
        await self.directory.leave()
        if self._claim is not None:
            await self._claim.directory.leave()

    async def _close(self) -> None:
        try:
            await self.directory.stop()
        finally:
            if self._claim is not None:
                await self._claim.directory.stop()

    # ------------------------------------------------------------ Host

    @property
    def info(self) -> NodeInfo:
        return self._node._listed_info

    @property
    def storage(self) -> str:
        return self._identity() or ""

    @property
    def waits(self) -> str:
        if self._claim is not None and self._claim.waits:
            return self._claim.waits
        if self._identity() == "":
            return "it has not reached the state of its actors yet"
        return "it cannot save the state of its actors" if self._node._lacks_records else ""

    async def active(self, addressable_type: str) -> Sequence[AddressableReference]:
        return await self._node.actors.references(addressable_type)

    async def give_way(self, left: float) -> None:
        if ended := await self._node.actors.give_way(left):
            _log.warning("%d actors ended here: they may live on other nodes now", ended)

    def forget(self, node_id: NodeId) -> None:
        self._node.peers.forget(node_id)


class _RaftClaim:
    """Makes sure that all members of a Raft group use the same directory of actors. With two, an actor could run twice.

    A node with the setting `directory` uses an external directory, in etcd or PostgreSQL. A node without that setting
    uses the built-in directory in the Raft log. This class runs on nodes with the setting.

    The node registers in the built-in directory, too, but as hosting no actor types. It waits until no running member
    relies on the built-in directory. Then it adds the external directory's URL to its registration. From then on, a
    member that starts without the setting sees that URL, and refuses to run.
    """

    def __init__(self, node: LocalNode, raft: ReplicatedState, url: str) -> None:
        self.directory = ReplicatedDirectory(raft.consensus, raft.directory, lease_duration=node.config._lease_duration)
        self._waits = "it has not reached its Raft group yet"
        self._node = node
        self._url = url

    @property
    def waits(self) -> str:
        """Why the node may not host actors, or "" if it may.

        One reason is that the node has lost contact with its Raft group, so that it could not save its actors' state.
        """
        lost = "" if self.directory.has_lease else str(self.directory.failure or "it has lost its Raft group")
        return self._waits or lost

    def _info(self, url: str) -> NodeInfo:
        return replace(self._node.info, capabilities=NodeCapabilities(tags={DIRECTORY_TAG: url}))

    async def take(self) -> None:
        await self.directory.start(self._info(""), incarnation=self._node.incarnation)
        for url in ("", self._url):  # a node may have started between the two
            await self._register(url)
            while others := [node for node, named in directories_of(self.directory.machine) if named is None]:
                self._waits = f"{others[0]} still uses the directory in Raft: restart it with --directory, too"
                await self.directory.next_change()
        self._waits = ""

    async def _register(self, url: str) -> None:
        while True:
            try:
                return await self.directory.set_self(self._info(url))
            except OrbitError as error:
                self._waits = f"it has not reached its Raft group yet: {error}"
                await asyncio.sleep(_RETRY)
