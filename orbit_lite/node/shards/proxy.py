"""Runs in shard 0, and serves the node's Directory and Records to another shard. `remote` is the other end.

The proxy uses nothing but those two interfaces, so shards work with every kind of directory and store. A *grant* is a
shard's permission to run one actor under one epoch. A proxy outlives its shard's process: it releases the epochs of a
dead shard, so that no actor runs in two processes under one epoch.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from time import monotonic
from typing import Final

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.calls.outages import Database
from orbit_lite.actors.calls.ownership import Ownership
from orbit_lite.actors.scheduled.clock import monotonic_ms
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, Directory, NodeId
from orbit_lite.model.records import Records, TransactionEnd
from orbit_lite.model.shards import shard_of, split_shard
from orbit_lite.node.shards.link import Link

_log = logging.getLogger("orbit_lite.shards")

#: Grants that one tick checks, and homes that are released at a time.
_CHECKED_AT_ONCE: Final = 500
_RELEASED_AT_ONCE: Final = 64
#: The end of the lease of a lone node's shards. Infinity would mean that nodes have no leases.
_UNTIL_REVOKED: Final = 1e18


class Proxy:
    """Runs in shard 0, and gives one other shard access to the node's directory and saved actor records.

    It also tracks which actors that shard may run.

    Args:
        shard: the id of that other shard.
        count: the number of shards of the node.
        silence: the seconds for which each call of `tick` allows the shard to keep running actors.
    """

    def __init__(self, shard: NodeId, count: int, directory: Directory, records: Records, *, silence: float) -> None:
        #: Returns whether the node is the only member, so that no other node can take its actors without notice.
        self.is_alone: Callable[[], bool] = lambda: False
        #: Returns whether the node can serve no calls, so that callers should ask another one.
        self.is_cut_off: Callable[[], bool] = lambda: False
        #: Tells the shards the present members.
        self.tell_members: Callable[[], None] = lambda: None
        #: The node's database, if it has one.
        self.database: Database | None = None
        self._node_id, self._index = split_shard(shard)
        self._count = count
        self._directory = directory
        self._records = records
        self._silence = silence
        self._ownership = Ownership(self._node_id, directory)
        self._link: Link | None = None
        self._granted: dict[AddressableReference, int] = {}
        self._unchecked: list[AddressableReference] = []
        self._checked_permit: int | None = None
        self._watched: set[str] = set()
        self._told: dict[str, float] = {}
        self._ticked = -math.inf
        self._clock_offset = 0.0  # from the loop's clock to the monotonic one; they may differ, as with uvloop
        records.on_transaction(self._transaction_ended, self._watched)

    def attach(self, link: Link) -> None:
        """Begin to serve a shard that has just started."""
        directory, records = self._directory, self._records
        link.serve(self.locate, self.release, self.give_back, self.check_awaited)
        link.serve(directory.refresh, self.resolve_node)
        link.serve(records.commit, self.ask_records, self.check_life, self.watch, self.watch_only)
        if self.database is not None:
            link.serve(self.database.runs_of_strangers)
        link.before_flush = self._tell_state
        self._link, self._told = link, {}
        self.tick()

    async def resolve_node(self, node_id: NodeId) -> str:
        """Look up a node's address on behalf of the shard, whose own cache lacks that node.

        If the node is a member, first send the shard the current list of members. The shard needs that list to call the
        node: each call must carry a token from the list, which shows that the call comes from within the cluster.
        """
        url = await self._directory.resolve_node(node_id)
        if any(view.node.id == node_id for view in self._directory.members()):
            self.tell_members()
        return url

    def detach(self) -> None:
        """Disconnect from a shard that has ended, and mark all actors that it was allowed to run as given up.

        Call this only if the shard has certainly ended. Then call `release_lost`, which releases those actors in the
        directory.
        """
        for reference, epoch in self._granted.items():
            if epoch:
                self._ownership.give_up(reference, epoch)
        self._link = None
        self._granted.clear()
        self._watched.clear()

    async def release_lost(self) -> None:
        """Release a dead shard's actors in the directory, so that they can be placed anew. Call `detach` first.

        If an actor cannot be released, this method returns without an error. The release is tried again at the next
        call of this method, or when the actor is next used.
        """
        lost = self._ownership.given_up
        for start in range(0, len(lost), _RELEASED_AT_ONCE):
            if not all(await gather(*map(self._try_release, lost[start : start + _RELEASED_AT_ONCE]))):
                return

    async def _try_release(self, reference: AddressableReference) -> bool:
        try:
            await self._ownership.release(reference)
        except OrbitError as error:
            _log.debug("= a home of shard %d is released later: %s", self._index, error)
            return False
        return True

    def _tell(self, name: str, *arguments: object) -> None:
        if self._link is not None:
            self._link.tell(name, *arguments)

    # ------------------------------------------------------------ keeping the shard up to date

    def tick(self) -> None:
        """Extend the shard's lease, which is the time until which the shard may run actors at all.

        Also check some of the shard's actors, and revoke its permission for those that this node may no longer run. One
        call checks only a limited number of actors, so call this many times within the duration of one lease.
        """
        self._ticked = monotonic()
        self._clock_offset = self._ticked - asyncio.get_running_loop().time() - 0.001  # uvloop rounds down to that
        if not self._unchecked:
            self._note_permit()
        self._check([self._unchecked.pop() for _ in range(min(len(self._unchecked), _CHECKED_AT_ONCE))])
        self._tell_state()
        self._tell_change("set_clock", round(self._records.now() - monotonic_ms(), -2))

    def check_all(self) -> None:
        """Revoke the shard's permission for every actor that this node may no longer run.

        The node calls this whenever it stops such actors.
        """
        self._note_permit()
        unchecked, self._unchecked = self._unchecked, []
        self._check(unchecked)

    def _note_permit(self) -> None:
        permit = self._directory.permit()
        if permit is None or permit != self._checked_permit:
            self._checked_permit, self._unchecked = permit, list(self._granted)

    def _check(self, references: Iterable[AddressableReference]) -> None:
        granted, epoch_of = self._granted, self._ownership.epoch_of
        if ended := [one for one in references if one in granted and granted[one] != epoch_of(one)]:
            self.give_back(ended)

    def _tell_state(self) -> None:
        lease = min(self._directory.lease_ends + self._clock_offset, self._ticked + self._silence)
        self._tell_change("set_lease", _UNTIL_REVOKED if lease > -math.inf and self.is_alone() else lease)
        self._tell_change("set_cut_off", self.is_cut_off())
        self._tell_change("set_index", self._records.index)
        if self.database is not None:
            self._tell_change("set_last_outage", round(self.database.last_outage, 1))
            self._tell_change("set_has_strangers", self.database.has_strangers)
            self._tell_change("set_sole_period", self.database.sole_period)

    def _tell_change(self, name: str, value: float) -> None:
        if self._told.get(name) != value:
            self._told[name] = value
            self._tell(name, value)

    def _transaction_ended(self, end: TransactionEnd) -> None:
        if end.changes is not None:
            self._watched.discard(end.transaction)
            end = replace(end, changes=[change for change in end.changes if self._is_its(change.actor)])
        self._tell("transaction_ended", end)

    def _is_its(self, reference: AddressableReference) -> bool:
        return shard_of(reference, self._count) == self._index

    # ------------------------------------------------------------ what the shard calls

    async def locate(self, reference: AddressableReference) -> NodeId:
        """Return the node on which the actor runs. Raises OrbitError.

        If the actor belongs in the shard that this proxy serves, also send that shard a grant: the permission to run
        the actor under its current epoch. The grant is a message of its own, and not part of the result. This way, the
        shard gets all grants and revocations in the order in which they were made.
        """
        home = await self._ownership.home_of(reference, was_forwarded=False)
        if home != self._node_id or not self._is_its(reference):
            self._tell("set_home", reference, home)
        elif (epoch := self._ownership.epoch_of(reference)) is not None:
            self._granted[reference] = epoch
            self._tell("grant", reference, epoch)
        return home

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        """Revoke the shard's permission to run an actor under this epoch, and release the actor in the directory."""
        if self._granted.get(reference) == epoch:
            self.give_back([reference])
        self._ownership.give_up(reference, epoch)
        await self._ownership.release(reference)

    def give_back(self, references: Collection[AddressableReference]) -> None:
        """Revoke the shard's permission to run these actors."""
        for reference in references:
            self._granted.pop(reference, None)
        self._tell("revoke", references)

    def check_awaited(self, addressable_type: str) -> None:
        """Tell the shard why actors of this type cannot be assigned to a node right now, or send None if they can."""
        self._tell("set_awaited", addressable_type, self._directory.awaited(addressable_type))

    def ask_records(self, name: str, arguments: Iterable[object], options: Mapping[str, object]) -> object:
        """Call the method `name` of the node's `Records` on behalf of the other shard, and return the coroutine."""
        return getattr(self._records, name)(*arguments, **options)

    def check_life(self, actor: AddressableReference, epoch: int) -> None:
        """Notify the shard if the actor's activation with this epoch has ended."""
        if not self._records.is_alive(actor, epoch):
            self._tell("life_ended", actor, epoch)

    def watch(self, transaction: str) -> None:
        """Tell the shard when this transaction ends."""
        self._watched.add(transaction)

    def watch_only(self, transactions: set[str]) -> None:
        """Cancel the shard's requests (`watch`) to be told when transactions end, except those for `transactions`."""
        self._watched &= transactions
