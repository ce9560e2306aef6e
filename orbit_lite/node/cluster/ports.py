"""The two interfaces behind which a node's directory and the storage of its records vary. `Wiring` picks both."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from orbit_lite.actors.calls.outages import Database
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.ports import Store
from orbit_lite.model import Directory, NodeId
from orbit_lite.node.admin.status.diagnosis import Contact
from orbit_lite.node.admin.status.readiness import Facts
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part


class Membership(Protocol):
    """The interface through which a node joins its cluster, and learns about the other members.

    It provides the node's directory of members and actors, and the components that keep that directory up to date.
    """

    directory: Directory
    #: Parts that start before the node's actors, and stop after them.
    foundation: Sequence[Part] = ()
    #: Whether an actor never runs on two nodes, not even for a moment.
    agrees_on_homes: bool = True
    _node: LocalNode

    @property
    def presence(self) -> Part:
        """The component of the node that tells the cluster when the node begins to drain.

        It does so before any work stops, so that the cluster places no more actors on the node.
        """
        return Part("announcements", drain=self._retreat)

    async def _retreat(self, limit: float) -> None:
        self.tell_drain()

    def tell_drain(self) -> None:
        """Announce that this node drains, so that the cluster places no more actors on it."""
        self._node._claims_its_actors = False
        self.tell()

    @property
    def has_lost_lease(self) -> bool:
        """Whether the node has lost its lease (its permission to run actors), and is trying to get a new one."""
        return False

    def facts(self, facts: Facts) -> Facts:
        """Return a copy of `facts`, from which the node's readiness is judged, with the directory's state added."""

    def tell(self) -> None:
        """Notify the other nodes that this node's actor types have changed."""

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Handle the announcement with which another node introduces itself. Raise OrbitError to refuse that node.

        Args:
            host: the host from which the announcement came.
        """

    async def examine(self) -> Sequence[Contact]:
        """Return the state of this node's connection to each server that keeps the directory, for diagnosis."""
        return ()

    def stuck_contacts(self) -> Sequence[str]:
        """Return the URLs of the members to which this node reports a blocked event loop. Any thread may call this."""
        return ()

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the seed nodes, as after a reload of the configuration."""


class Storage(Protocol):
    """The place where a node keeps the records of durable actors: memory, the Raft log, or PostgreSQL.

    Attributes:
        store: reads the saved records.
        part: the component of the node that opens the storage at the node's start, and closes it at the end.
        records: the object through which actors commit their changes.
    """

    store: Store
    part: Part
    records: Journal
    #: Maximum seconds between two checks for due scheduled calls. It is limited because the clock may be reset.
    poll_interval: float = 60.0
    #: The database that holds the records, or None if they are not in a database.
    database: Database | None = None

    @property
    def identity(self) -> str | None:
        """A text that distinguishes this cluster's saved actor records from the records of other clusters.

        It is empty until the node knows the text, and None if the records are not durable.
        """
        return None

    @property
    def problem(self) -> str:
        """Why the node cannot use the records, or "" if it can."""
        return ""

    def leads(self) -> bool:
        """Return whether this node now does the background work on the records, such as running scheduled calls."""
        return not self.problem

    def is_left_to_stranger(self, schedule: str) -> bool:
        """Return whether another cluster starts the workflow runs of this schedule, so that this node must not.

        This can happen only if two clusters keep their records in the same database schema.
        """
        return False
