"""The placements of actors, as their hosts and the owners of their partitions keep them in memory.

The hosts' lists are authoritative. An owner's table has at least the same entries: the owner adds each entry before the
host does, and removes it after the host. An extra entry only sends calls to a node, which then asks for the actor
again.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import NamedTuple

from orbit_lite.directory.etcd.keys import COUNTER_BITS, Owner, partition_of
from orbit_lite.directory.etcd.ports import Answer, Page
from orbit_lite.directory.etcd.view import View
from orbit_lite.directory.placement import Placement
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_from_text

_NAMED = 3


class Table:
    """The in-memory record of which node hosts each actor, kept by the owner of the actors' directory partitions.

    One table covers the partitions that were assigned to the owner together, and so have the same `Owner.term`.
    """

    def __init__(self, owner: Owner, partitions: Iterable[int], view: View, placement: Placement) -> None:
        self.owner = owner
        #: For each partition: actor → (registration id of its host, epoch).
        self.partitions: dict[int, dict[str, tuple[int, int]]] = {partition: {} for partition in partitions}
        self.is_complete = False
        #: The registrations that have reported their actors.
        self.reported: set[int] = set()
        #: The registrations that must still report, as of the last `check`. Later ones know this term from their start.
        self.missing: list[int] = []
        self._view = view
        self._placement = placement
        self._listings = 0
        self._grants = 0
        self.check()

    def check(self) -> bool:
        """Return whether the table is complete, that is, lists all actors of its partitions.

        Earlier owners of the partitions may have placed actors on other nodes. So the table is complete only once each
        such node has reported its actors, or can no longer be running any.
        """
        view = self._view
        if not self.is_complete:
            if self._listings != view.listings:
                self._listings, self.missing = view.listings, [*view.live, *view.suspects]
            self.missing = [
                registration
                for registration in self.missing
                if registration not in self.reported and view.may_run(registration)
            ]
            self.is_complete = not self.missing and view.blind_until is None
        return self.is_complete

    def take(self, registration: int, page: Page) -> None:
        """Record that a node hosts the actors in `page`, which is one page of the list that the node has sent.

        After the last page, the caller must add the node to `self.reported`, the set of nodes whose lists are complete.

        Args:
            registration: the registration id of that node.
        """
        for actor, epoch in page.actors:
            entries = self.partitions.get(partition_of(actor))
            if entries is not None and epoch > entries.get(actor, (0, 0))[1]:
                entries[actor] = registration, epoch
        if page.is_settled:
            self._view.vouch(self.owner.term)

    @property
    def waits(self) -> str:
        """The reason why this table does not list all actors of its partitions yet, as text for messages."""
        view = self._view
        if silent := [view.live[registration].info for registration in self.missing if registration in view.live]:
            names = ", ".join(f"{info.id} at {info.url}" for info in silent[:_NAMED])
            others = " and others" if len(silent) > _NAMED else ""
            return f"it waits until it reaches {names}{others}, and learns which actors they run"
        if self.missing:
            return "nodes that fell silent may run their actors for one more lease"
        return "the cluster waits one lease after it has found its directory, since nodes that it lacks may still run"

    def locate(self, actor: str, asker: int) -> Answer:
        """Answer a node's question which node hosts an actor. If the actor has no host, choose one.

        If the asking node is itself the host or the chosen node, the table records it as the host, and gives it a new
        epoch (a fencing token). Any other asker is only told the node, and nothing is recorded. So if the asker's call
        to the actor never reaches the chosen node, no unused placement stays in the table.

        Args:
            asker: the registration id of the asking node.

        Raises:
            ParseError: the actor's name is malformed.
        """
        view, entries = self._view, self.partitions[partition_of(actor)]
        registration = entries.get(actor, (0, 0))[0]
        if registration in view.suspects:
            return Answer(
                waits=f"{view.suspects[registration][0].info.id} fell silent, and may run it for one more lease"
            )
        if registration in view.live and registration != asker:
            return Answer(registration)
        if not self.is_complete:
            return Answer(waits=self.waits)
        if registration not in view.live:
            reference = actor_from_text(actor)
            chosen = self._placement.place(reference, view.hosts_of(reference.addressable_type))
            if chosen is None or (host := view.member(chosen)) is None:
                return Answer(waits="no node hosts its type")
            if host.life != asker:
                return Answer(host.life)
        if (self._grants + 1) >> COUNTER_BITS:
            view.needs_terms = True
            return Answer(waits="its partition has used all epochs of its term")
        # Even the present host gets a new epoch, because its release of the last one may still be on its way.
        self._grants += 1
        entries[actor] = asker, self.owner.term << COUNTER_BITS | self._grants
        return Answer(*entries[actor])

    def vacate(self, actor: str, epoch: int) -> None:
        """Forget the host of an actor in these partitions, if the actor still has this epoch."""
        entries = self.partitions[partition_of(actor)]
        if actor in entries and entries[actor][1] == epoch:
            del entries[actor]

    def purge(self, partition: int) -> None:
        """Forget the hosts of a partition's actors, if those hosts have left and can no longer be running actors."""
        entries, may_run = self.partitions.get(partition, {}), self._view.may_run
        for actor in [actor for actor, (registration, _) in entries.items() if not may_run(registration)]:
            del entries[actor]


class Holding(NamedTuple):
    epoch: int
    partition: int


class Holdings:
    """The actors that the directory has allowed this node to run, with their epochs.

    They are valid for one registration of the node, that is, until the node stops or loses its lease.

    Attributes:
        life: the id of that registration.
    """

    def __init__(self, registration: int, view: View) -> None:
        self.life = registration
        self.actors: dict[AddressableReference, Holding] = {}
        self._view = view

    def accept(self, reference: AddressableReference, partition: int, owner: Owner, epoch: int) -> None:
        """Record that `owner`, the owner of the actor's partition, has allowed this node to run the actor.

        Do nothing if the partition has another owner by now. This node may already have sent that new owner its list of
        actors, without this actor. The new owner could then place the actor a second time.
        """
        if self._view.owners[partition] == owner:
            self.actors[reference] = Holding(epoch, partition)

    def may_report(self, owner: Owner, registration: int) -> bool:
        """Return whether this node may send the list of its actors to `owner`, the new owner of a partition.

        There are two conditions:

        - `registration` is the id of this node's current registration.
        - This node has already learned of the new owner from etcd. From then on, it ignores any late permission from an
          earlier owner to run an actor (see `accept`). So no earlier owner can add an actor after the list was sent.
        """
        return registration == self.life and owner in self._view.owners

    def report(self, partitions: Container[int]) -> list[tuple[AddressableReference, int]]:
        """Return the actors that this node may run in these directory partitions, each with its epoch."""
        return [(actor, epoch) for actor, (epoch, where) in self.actors.items() if where in partitions]
