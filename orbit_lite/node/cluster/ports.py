"""The interfaces between a node, its kind of directory, and its record storage. `Cluster` chooses them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from orbit_lite.actors import ActorSystem
from orbit_lite.admin._diagnosis import Contact
from orbit_lite.admin._readiness import Facts
from orbit_lite.admin._records import RecordsAdministration
from orbit_lite.admin._reports import Announcement
from orbit_lite.errors import OrbitError
from orbit_lite.model import Directory, NodeId, NodeInfo, Records
from orbit_lite.node.certificates import Certificates
from orbit_lite.node.parts import Part
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.rpc import ConnectionPool
from orbit_lite.services import OrbitTransactionService, PeerStreams

__all__ = ["LocalNode", "Membership", "Storage"]


class LocalNode(Protocol):
    """The node, as its cluster sees it. `actors` and `peers` exist once the node starts."""

    node_id: NodeId
    incarnation: int
    config: NodeConfig
    transactions: OrbitTransactionService
    pool: ConnectionPool
    actors: ActorSystem
    peers: PeerStreams
    certificates: Certificates

    @property
    def info(self) -> NodeInfo: ...

    def announcement(self) -> Announcement: ...

    def refuse_to_run(self, reason: OrbitError) -> None:
        """Stop the node, because this process cannot take part in its cluster."""


class _Component(Protocol):
    @property
    def foundation(self) -> Sequence[Part]:
        """Parts that start before the node's actors, and stop after them."""

    @property
    def presence(self) -> Sequence[Part]:
        """Parts that start when the node serves, and drain before any work ends."""

    def facts(self, facts: Facts) -> Facts:
        """Return the facts, with what this component knows about the node's readiness."""


class Membership(_Component, Protocol):
    """A kind of directory, with the parts that keep it up to date."""

    @property
    def directory(self) -> Directory: ...

    @property
    def agrees_on_homes(self) -> bool:
        """Whether an actor never runs on two nodes, not even for a moment."""

    @property
    def has_lost_lease(self) -> bool:
        """Whether the node had a lease, and tries to get it back."""

    def tell(self) -> None:
        """Notify the other nodes that this node's actor types have changed."""

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Admit a node that announces itself from this host. Raises OrbitError when it cannot be a member."""

    async def examine(self) -> Sequence[Contact]:
        """Return how this node reaches the servers that keep the directory."""

    def stuck_contacts(self) -> Sequence[str]:
        """Return the URLs that take this node's report of a stuck loop. Any thread may call this."""

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the nodes that the configuration names."""


class Storage(_Component, Protocol):
    """Storage for the records of durable actors, with the parts that write them and deliver recorded calls."""

    @property
    def records(self) -> Records: ...

    @property
    def identity(self) -> str | None:
        """Distinguishes these records from other clusters'. Empty: not known yet. None: they are not durable."""

    @property
    def kept(self) -> RecordsAdministration:
        """The records, as operators see them."""
