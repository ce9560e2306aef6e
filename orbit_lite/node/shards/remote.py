"""The Directory and the Records of a shard other than 0. `proxy` serves them at the other end of the link.

A call to an active actor sends nothing to shard 0: the shard keeps the epochs that it was granted, and the time until
which they count. It compares that time with the machine's monotonic clock itself, so its actors stop when the node's
lease ends, even if shard 0 is frozen.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from time import monotonic
from typing import Any, Final

from orbit_lite.actors.scheduled.clock import Clock, Reading
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeView
from orbit_lite.model.records import ChangeSet, Records, TransactionEnd
from orbit_lite.node.shards.link import Link

#: The most homes of other shards' actors that are cached, and the most activations that are remembered as ended.
_MOST_HOMES: Final = 100_000
_MOST_ENDED: Final = 10_000


class RemoteDirectory:
    """A cache of the node's directory, which a shard other than 0 uses to find actors and nodes.

    Shard 0 has the real directory, and fills this cache. The class implements the protocol `Located`.
    """

    def __init__(self, node_id: NodeId, link: Link) -> None:
        #: Monotonic time until which this shard may run its actors.
        self.lease_ends = -math.inf
        #: Whether the node can serve no calls, so that callers should ask another one.
        self.is_cut_off = False
        self._node_id = node_id
        self._link = link
        self._permit = 0
        self._epochs: dict[AddressableReference, int] = {}
        self._unused: set[AddressableReference] = set()
        self._homes: dict[AddressableReference, NodeId] = {}
        self._members: dict[NodeId, NodeInfo] = {}
        self._news = asyncio.Event()
        self._awaited: dict[str, str | None] = {}  # by type
        link.serve(self.set_lease, self.grant, self.revoke, self.set_home, self.set_members, self.set_awaited)
        link.serve(self.set_cut_off)

    # ------------------------------------------------------------ what shard 0 tells

    def set_lease(self, ends: float) -> None:
        """Allow this shard to run actors until this time of the monotonic clock."""
        self.lease_ends = ends

    def set_cut_off(self, is_cut_off: bool) -> None:
        """Record whether the node has lost its lease, and reaches no other member that could serve its calls."""
        self.is_cut_off = is_cut_off

    def grant(self, reference: AddressableReference, epoch: int) -> None:
        """Allow this shard to run the actor under this epoch."""
        if self._epochs.get(reference, epoch) != epoch:
            self._permit += 1
        self._epochs[reference] = epoch
        self._homes.pop(reference, None)

    def revoke(self, references: Collection[AddressableReference]) -> None:
        """Withdraw this shard's permission to run these actors."""
        self._permit += 1
        for reference in references:
            self._epochs.pop(reference, None)

    def set_home(self, reference: AddressableReference, home: NodeId) -> None:
        """Record in the cache that an actor runs on `home`, and not in this shard."""
        if len(self._homes) >= _MOST_HOMES:
            self._homes.clear()
        self._homes[reference] = home

    def set_awaited(self, addressable_type: str, reason: str | None) -> None:
        """Cache the reason why actors of this type cannot be placed at the moment, or None if they can.

        Shard 0 calls this after the method `awaited` has asked it for that reason.
        """
        self._awaited[addressable_type] = reason

    def set_members(self, changed: Mapping[NodeId, NodeInfo], gone: Collection[NodeId]) -> None:
        """Update the cached list of the cluster's members: add or replace those in `changed`, and remove `gone`.

        Also clear the cache of actors' locations, because actors may have moved.
        """
        self._members.update(changed)
        for node_id in gone:
            del self._members[node_id]
        self._homes.clear()
        news, self._news = self._news, asyncio.Event()
        news.set()

    def trim(self, active: Collection[AddressableReference]) -> None:
        """Free memory: clear the cache of actors' locations, and return unused permissions to run actors to shard 0.

        A permission counts as unused if its actor is missing from `active` in two successive calls of this method.

        Only permissions with epoch 0 are returned. They are issued in clusters that have no consensus on where actors
        live. Nothing else ever releases them, so they would pile up.
        """
        self._awaited.clear()
        self._homes.clear()
        epochs = self._epochs if len(self._epochs) > len(active) else {}
        unused = {reference for reference, epoch in epochs.items() if not epoch and reference not in active}
        old, self._unused = unused & self._unused, unused - self._unused
        if old:
            self.revoke(old)
            self._link.tell("give_back", old)

    # ------------------------------------------------------------ Located

    def permit(self) -> int | None:
        return self._permit if monotonic() < self.lease_ends else None

    def epoch_of(self, reference: AddressableReference) -> int | None:
        return self._epochs.get(reference) if monotonic() < self.lease_ends else None

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        return self._node_id if reference in self._epochs else self._homes.get(reference)

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        return self.known_home(addressable) or await self._link.ask("locate", addressable)

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        await self._link.ask("release", reference, epoch)

    def awaited(self, addressable_type: str) -> str | None:
        if self.permit() is None:
            return "the node has no lease; `orbit-lite status` says why"
        self._link.tell("check_awaited", addressable_type)
        return self._awaited.get(addressable_type)

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        if reference is None:
            await self._link.ask("refresh")
            self._homes.clear()
        else:
            await self._link.ask("refresh", reference)
            self._homes.pop(reference, None)

    async def resolve_node(self, node_id: NodeId) -> str:
        member = self._members.get(node_id)
        return member.url if member is not None and member.url else await self._link.ask("resolve_node", node_id)

    def members(self) -> Sequence[NodeView]:
        return [NodeView(node=node, reachable=True) for node in self._members.values()]

    async def next_change(self) -> None:
        await self._news.wait()


class RemoteDatabase:
    """The status of the node's external database, for a shard other than 0. Shard 0 keeps this status up to date."""

    def __init__(self, link: Link) -> None:
        self.last_outage = -math.inf
        self.has_strangers = False
        self.sole_period = 0
        self._link = link
        link.serve(self.set_last_outage, self.set_has_strangers, self.set_sole_period)

    def set_last_outage(self, moment: float) -> None:
        """Store the time of the database's last outage, as shard 0 reports it."""
        self.last_outage = moment

    def set_has_strangers(self, has_strangers: bool) -> None:
        """Record whether nodes of other clusters ("strangers") use the same database schema. Shard 0 calls this."""
        self.has_strangers = has_strangers

    def set_sole_period(self, period: int) -> None:
        """Store the number of the period in which only this cluster uses the schema, as shard 0 reports it."""
        self.sole_period = period

    async def runs_of_strangers(self, actor: AddressableReference) -> Collection[str]:
        run_ids: Collection[str] = await self._link.ask("runs_of_strangers", actor)
        return run_ids


class RemoteRecords:
    """The node's `Records` as a shard other than 0 sees them. It forwards reads and commits to shard 0.

    Shard 0 combines the commits of all shards into its log entries.
    """

    def __init__(self, link: Link, *, reports_commits: bool) -> None:
        self.index = 0
        self.reports_commits = reports_commits
        self._link = link
        self._listeners: list[tuple[Callable[[TransactionEnd], None], Collection[str]]] = []
        self._ended: dict[AddressableReference, int] = {}
        self._clock = Clock()
        link.serve(self.set_index, self.set_clock, self.transaction_ended, self.life_ended)

    def set_index(self, index: int) -> None:
        """Store the index of the log entry up to which shard 0 has applied changes to the actors' records."""
        self.index = index

    def set_clock(self, base_ms: int) -> None:
        """Set this shard's clock to the time of shard 0.

        Args:
            base_ms: the difference between shard 0's time (`Records.now()`) and the machine's monotonic clock, in
                milliseconds. This shard computes the current time as the monotonic clock plus `base_ms`.
        """
        self._clock.readings = dict.fromkeys(range(2), Reading(base_ms))  # twice, to outvote the machine's clock

    def transaction_ended(self, end: TransactionEnd) -> None:
        """Notify the listeners that a watched transaction has ended. Shard 0 calls this."""
        for listener, wanted in self._listeners:
            if end.transaction in wanted:
                listener(end)

    def life_ended(self, actor: AddressableReference, epoch: int) -> None:
        """Record that the actor's activation with this epoch has ended, so that `is_alive` returns False for it.

        Shard 0 calls this after `is_alive` has asked it about the activation.
        """
        if len(self._ended) >= _MOST_ENDED:
            self._ended.clear()
        self._ended[actor] = epoch

    def watch(self, transaction: str) -> None:
        """Ask shard 0 to notify this shard when a transaction commits or aborts.

        No notification comes if the transaction commits before shard 0 gets this request. The shard's table of actor
        locks (`Locks`) covers that case by asking for the transaction's outcome itself.
        """
        self._link.tell("watch", transaction)

    def trim(self) -> None:
        """Stop watching the transactions that no listener waits for any more, such as those that were rolled back."""
        self._link.tell("watch_only", {transaction for _, wanted in self._listeners for transaction in wanted})

    # ------------------------------------------------------------ Records

    def now(self) -> int:
        return self._clock.now()

    def on_transaction(self, listener: Callable[[TransactionEnd], None], wanted: Collection[str]) -> None:
        self._listeners.append((listener, wanted))

    def is_alive(self, actor: AddressableReference, epoch: int) -> bool:
        if self._ended.get(actor) == epoch:
            return False
        self._link.tell("check_life", actor, epoch)
        return True

    def commit(self, changes: ChangeSet) -> Awaitable[None]:
        return self._link.ask("commit", changes)

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        """Return a function that calls the async `Records` method of this name in shard 0.

        This forwards every such method that the class does not define itself, including any that is added to `Records`
        later.
        """
        if not inspect.iscoroutinefunction(getattr(Records, name, None)):
            raise AttributeError(name)

        async def ask(*arguments: object, **options: object) -> Any:
            return await self._link.ask("ask_records", name, arguments, options)

        setattr(self, name, ask)
        return ask
