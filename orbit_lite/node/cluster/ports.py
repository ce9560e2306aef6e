"""What a node needs from its kind of directory, and from the place of its records. `Wiring` chooses them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from orbit_lite import _lazy
from orbit_lite._actors.calls.outages import Database
from orbit_lite._admin.status.diagnosis import Contact
from orbit_lite._admin.status.readiness import Facts
from orbit_lite._admin.status.reports import Announcement
from orbit_lite._store.journal import Journal
from orbit_lite._store.ports import Store
from orbit_lite.model import Directory, NodeId
from orbit_lite.node._local import LocalNode
from orbit_lite.node.parts import Part

__all__ = ["Membership", "Storage"]


class Membership(Protocol):
    """A kind of directory, with the parts that keep it up to date."""

    directory: Directory
    #: Parts that start before the node's actors, and stop after them.
    foundation: Sequence[Part] = ()
    #: Whether an actor never runs on two nodes, not even for a moment.
    agrees_on_homes: bool = True
    _node: LocalNode

    @property
    def presence(self) -> Part:
        """The part that drains before any work ends: the cluster then places no more actors here."""
        return Part("announcements", drain=self._retreat)

    async def _retreat(self, limit: float) -> None:
        self.tell_drain()

    def tell_drain(self) -> None:
        """Let the cluster place no more actors on this node, which drains."""
        self._node._claims_its_actors = False
        self.tell()

    @property
    def has_lost_lease(self) -> bool:
        """Whether the node had a lease, and tries to get it back."""
        return False

    def facts(self, facts: Facts) -> Facts:
        """Return the facts, with what the directory knows about the node's readiness."""

    def tell(self) -> None:
        """Notify the other nodes that this node's actor types have changed."""

    async def take_in(self, announcement: Announcement, *, host: str) -> None:
        """Admit a node that announces itself from this host. Raises OrbitError when it cannot be a member."""

    async def examine(self) -> Sequence[Contact]:
        """Return how this node reaches the servers that keep the directory."""
        return ()

    def stuck_contacts(self) -> Sequence[str]:
        """Return the URLs that take this node's report of a stuck loop. Any thread may call this."""
        return ()

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the nodes that the configuration names."""


class Storage(Protocol):
    """A place for the records of durable actors. part: opens and closes it."""

    store: Store
    part: Part
    records: Journal
    #: Most seconds between two looks for due calls: somebody may have set the clock.
    poll_interval: float = 60.0
    #: None unless the records are in one.
    database: Database | None = None

    @property
    def identity(self) -> str | None:
        """Distinguishes these records from other clusters'. Empty: not known yet. None: they are not durable."""
        return None

    @property
    def problem(self) -> str:
        """Why the node cannot use the records; empty: it can."""
        return ""

    def leads(self) -> bool:
        """Return whether this node does the records' background work now, such as scheduled calls."""
        return not self.problem

    def is_left_to_stranger(self, schedule: str) -> bool:
        """Return whether a node of another cluster starts the runs of a workflow's schedule in these records."""
        return False


_lazy.offer(__name__)
