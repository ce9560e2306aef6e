"""A node's membership in a cluster whose directory is a state machine of Raft."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace

from orbit_lite._base.system.shell import shell_word
from orbit_lite.directory import NodeChange, Placement
from orbit_lite.directory.replicated.directory import ReplicatedDirectory, withholding
from orbit_lite.directory.replicated.home_watch import HomeWatch
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.directory.replicated.service import LeasesService, Witnesses
from orbit_lite.errors import ClusterError, ConfigurationError
from orbit_lite.model import NodeId, NodeInfo, NodeStatus
from orbit_lite.node.admin.status.readiness import Facts
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.node.cluster.consensus import ReplicatedState
from orbit_lite.node.cluster.ports import Membership
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part
from orbit_lite.node.settings.node_config import failover_of
from orbit_lite.services.callers import check_name, check_node

#: Tag of the members that keep their directory in etcd: its URL, or empty while they wait to use it.
DIRECTORY_TAG = "directory"
#: Final part of a node's lease, in which it stops its actors and runs no more calls.
GRACE = 0.1
#: Ticks of the cluster's clock per lease, and the longest tick in seconds.
_TICKS = 8
_LONGEST_TICK = 1.0


def directories_of(machine: DirectoryMachine) -> list[tuple[NodeId, str | None]]:
    """Return the id of each running member, together with the directory of actors that it uses.

    The second item is the member's `DIRECTORY_TAG`: the URL of an external directory, or "" while the member waits to
    use one. It is None if the member uses the directory in the Raft log.
    """
    running = (record.info for record in machine.nodes.values() if record.info.status is not NodeStatus.STOPPED)
    return [(info.id, info.capabilities.tags.get(DIRECTORY_TAG)) for info in running]


class ReplicatedMembership(Membership):
    """The `Membership` of a node whose directory is a state machine in the Raft log."""

    directory: ReplicatedDirectory

    def __init__(self, node: LocalNode, raft: ReplicatedState) -> None:
        config, failover = node.config, failover_of(node.config)
        lease = max(config._lease_duration, failover)
        self._node = node
        self._machine = raft.directory
        self._consensus = raft.consensus
        self._addresses = dict[NodeId, str] if raft.transport is None else raft.transport.addresses
        witnesses = Witnesses(node.pool, raft.consensus, self._addresses, timeout=failover)
        has_heartbeats = raft.transport is not None  # else leases are entries of the log
        self.directory = ReplicatedDirectory(
            raft.consensus,
            raft.directory,
            lease_duration=lease,
            tick_interval=min(_LONGEST_TICK, lease / _TICKS) if has_heartbeats else _LONGEST_TICK,
            placement=Placement(config.placement),
            seeds={**config.partners, **config.seed_nodes},
            expected_nodes=config.expected_nodes,
            grace=failover * GRACE,
            witnesses=witnesses.ask if has_heartbeats else None,
            failover_timeout=failover,
        )
        self.directory._may_register.clear()
        services = [
            LeasesService(self.directory._note_stuck, check_node, check_name, self.directory._witness, raft.consensus)
        ]
        self._closing = AsyncExitStack()
        self._closing.callback(witnesses.close)
        self._closing.push_async_callback(self.directory.stop)
        self.foundation = (
            Part("directory", services=services, start=self._start, drain=self._leave, close=self._closing.aclose),
        )

    @property
    def presence(self) -> Part:
        """The component that registers this node in the directory once the node is able to run actors.

        When the node begins to drain, the component tells the cluster so.
        """
        return Part("announcements", start=self.directory._may_register.set, drain=self._retreat)

    def facts(self, facts: Facts) -> Facts:
        """Return a copy of `facts`, from which the node's readiness is judged, with the directory's state added.

        The copy says whether the node has its lease (its permission to run actors). If a newer process has registered
        under this node's id, the copy has that error, too.
        """
        return replace(facts, superseded=str(self.directory.failure or ""), has_lease=self.directory.has_lease)

    @property
    def has_lost_lease(self) -> bool:
        return self.directory._registration.lease.is_lost

    def tell(self) -> None:
        """Update this node's entry in the directory, so that it lists the actor types that the node hosts now."""
        self.directory.announce(self._describe())

    def _describe(self) -> NodeInfo:
        """Return the description of this node that it registers in the directory.

        While the node cannot reach the actors' saved records, the description lists its durable actor types as not
        ready. The cluster then places no actors of those types on this node.
        """
        node = self._node
        if not node._lacks_records:
            return node._listed_info
        definitions = filter(None, map(node.registry.get, node.registry.types))
        durable = [definition.name for definition in definitions if definition.state is not None]
        return withholding(node._listed_info, durable)

    def stuck_contacts(self) -> Sequence[str]:
        """Return the URLs of the other voters. This node notifies them if its own event loop is blocked."""
        voters = self._consensus.core.configuration.voters if self._consensus.is_running else ()
        return [address for node_id, address in self._addresses().items() if node_id in voters]

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the seed nodes. They supply the addresses of nodes that are not registered in the directory."""
        self.directory.set_seeds({**self._node.config.partners, **seeds})

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Raise ClusterError if the announced node hosts actors, but is not registered in the Raft directory.

        The cluster would not know about that node's actors, so the same actor could run both there and in the cluster.

        A node that hosts no actors is accepted. It does not become a member, but it may call the cluster's actors.
        """
        node = announcement.node
        if node.capabilities.addressable_types and node.id not in self._machine.nodes:
            raise ClusterError(
                f"the members of this cluster agree by consensus, and {node.id} takes no part in it: "
                f"start that node with --join {shell_word(self._node.info.url.removeprefix('http://'))}"
            )

    def _check_directory(self, change: object) -> None:
        """Stop this node if it registers in the Raft directory while another member uses an external directory.

        An external directory is one in etcd or PostgreSQL. With two directories, the same actor could run twice.

        Args:
            change: a change to the Raft directory. All changes except this node's own registration are ignored.
        """
        node = self._node
        if not isinstance(change, NodeChange) or change.node_id != node.node_id or change.record is None:
            return
        for other, url in directories_of(self._machine) if change.record.incarnation >= node.incarnation else ():
            if url:
                self.directory.announce(replace(node.info, status=NodeStatus.STOPPED))
                advice = f"add --directory {shell_word(url)}"
                node.refuse_to_run(ConfigurationError(f"{other} has its directory elsewhere: {advice}"))

    async def _start(self) -> None:
        self._machine.listen(self._check_directory)
        await self.directory.start(self._node.info, incarnation=self._node.incarnation)
        homes = HomeWatch(self.directory, self._node.actors, self._node.peers.forget)
        homes.start()
        self._closing.push_async_callback(homes.close)

    async def _leave(self, _: float) -> None:
        await self.directory.leave()
