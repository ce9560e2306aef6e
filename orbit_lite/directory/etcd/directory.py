"""The `Directory` of a node on etcd: it asks the owners of partitions where actors live, and caches their answers.

A cached home is only a hint. A node that gets a call for an actor which it does not hold asks the owner itself.
"""

from __future__ import annotations

import asyncio
import builtins
import itertools
import logging
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from typing import Any

from orbit_lite._base.background import Tasks
from orbit_lite.actors.definition import check_names
from orbit_lite.directory.etcd.keys import PARTITIONS, Member, member_key, partition_of
from orbit_lite.directory.etcd.partitions import Partitions, most_holdings
from orbit_lite.directory.etcd.ports import Host, Peer, Store
from orbit_lite.directory.etcd.session import PATIENCE, Session
from orbit_lite.directory.placement import Placement
from orbit_lite.directory.questions import Questions
from orbit_lite.directory.replicated.directory import PlacementUnavailable
from orbit_lite.directory.stuck import StuckReports
from orbit_lite.errors import AddressableNotFound, NodeNotFound, OrbitError, OverloadedError, quote
from orbit_lite.model import AddressableReference, NodeId, NodeStatus, NodeView
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.formats import MEMBERSHIP_TAG
from orbit_lite.model.nodes import LEASE_ENDED
from orbit_lite.telemetry import Sample

_log = logging.getLogger("orbit_lite.directory")

#: Homes of other nodes' actors in each of the cache's two generations. A generation lasts a lease.
_CACHED = 100_000
#: Leases that a call waits for a home. That outlasts the failure of a node.
_LONGEST_WAIT = 2
#: `next_change` returns this many seconds late for each member, to collect further changes.
_COLLECTING = 0.0005


class EtcdDirectory:
    """A node's directory of members and actors, for a cluster that coordinates through etcd or PostgreSQL.

    Args:
        store: the key-value store, in etcd or PostgreSQL, that the cluster's nodes share.
        connect: takes another node's URL, and returns a client for that node's directory. The other nodes call this
            directory in the same way, so the caller must serve its attribute `partitions` to them.
        host: the node in which this directory runs.
        incarnation: a number for this start of the node, larger than for all earlier starts.
        lease_duration: seconds for which the node may run actors without hearing from the store.
        placement: chooses a host for an actor, and pins actors to nodes.
    """

    def __init__(
        self,
        store: Store,
        connect: Callable[[str], Peer],
        host: Host,
        *,
        incarnation: int,
        lease_duration: float,
        placement: Placement | None = None,
    ) -> None:
        self._placement = placement or Placement()
        self.session = Session(
            store,
            host,
            incarnation=incarnation,
            lease_duration=lease_duration,
            changed=self._changed,
            lost=lambda left: self.spawn(host.give_way(left), "end actors"),
        )
        self.partitions = Partitions(self.session, self._placement, connect, self.spawn)
        #: Addresses of nodes that do not register, such as those of Orbit-RS.
        self.seeds: Mapping[NodeId, str] = {}
        #: See `Homes.permit`. This is the method itself, because every call of an actor needs it.
        self.permit = self.session.lease.permit
        self._host = host
        self._view = self.session.view
        self._cache: dict[AddressableReference, Member] = {}
        self._old_cache: dict[AddressableReference, Member] = {}
        self._unchecked: dict[AddressableReference, bool] = {}  # granted lately, or maybe; they may never start
        self._waits: dict[str, str] = {}  # by type
        self._listed: list[NodeView] | None = None
        self._lookups = 0
        self._was_settled = False
        self._stuck = StuckReports()
        self._placing = Questions(self._place)
        self._reading: Questions[str, int] = Questions(lambda _: store.newest(self._view.revision))
        self._tasks = Tasks()
        self._staying: asyncio.Task[None] | None = None

    # ------------------------------------------------------------ start and stop

    def start(self) -> None:
        """Start the background tasks that register this node, and return without waiting for them.

        `permit` returns None until the node is registered.
        """
        info = self._host.info
        self._node_id, self._most_holdings = info.id, most_holdings(info)
        self.spawn(self.session.follow(), "follow the keys")
        self.spawn(self.session.coordinate(), "assign partitions")
        self.spawn(self._sweep(), "sweep the directory")
        self._staying = self.spawn(self.session.stay(), "directory registration")

    async def leave(self, timeout: float = 2.0) -> None:
        """Deregister this node, which tells the cluster that all its actors have stopped.

        This waits at most `timeout` seconds for the confirmation. A second call does nothing.
        """
        staying, self._staying = self._staying, None
        if staying is None:
            return
        staying.cancel()
        await asyncio.wait([staying])
        try:
            async with asyncio.timeout(timeout):
                await self.session.leave()
        except (OrbitError, builtins.TimeoutError) as error:
            reason = str(error) or f"the directory did not confirm it within {timeout:g} s"
            _log.warning("%s could not be deregistered; its lease expires by itself: %s", self._node_id, reason)

    async def stop(self, timeout: float = 2.0) -> None:
        """Leave the cluster, and end all tasks. Calls that wait for an actor's placement fail."""
        try:
            await self.leave(timeout)
        finally:
            self.session.lease.end()
            await asyncio.gather(self._tasks.cancel(), self._placing.close(), self._reading.close())

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a task until the directory stops."""
        return self._tasks.spawn(work, name)

    def _changed(self) -> None:
        self._listed = None
        self._was_settled |= self._view.blind_until is None
        self.partitions.follow()

    def samples(self) -> Iterator[Sample]:
        """Yield the directory's metrics."""
        tables = self.partitions.tables.values()
        for state, is_complete in (("serving", True), ("rebuilding", False)):
            count = sum(len(table.partitions) for table in tables if table.is_complete == is_complete)
            yield Sample("orbit_directory_partitions", count, {"state": state})
        yield Sample("orbit_directory_ownerless_partitions", 0 if self.permit() is None else self._view.ownerless)
        yield Sample("orbit_directory_placements", sum(sum(map(len, table.partitions.values())) for table in tables))
        yield Sample("orbit_directory_members", len(self._view.live))
        yield Sample("orbit_directory_has_lease", int(self.permit() is not None))
        yield Sample("orbit_directory_leases_lost_total", self.session.leases_lost)
        yield Sample("orbit_directory_lookups_total", self._lookups)
        yield Sample("orbit_directory_listings_total", self._view.listings)

    # ------------------------------------------------------------ nodes

    def members(self) -> Sequence[NodeView]:
        """Return the members, this node first. A member counts as reachable while it has its key in etcd."""
        if self._listed is None:
            self._listed = [NodeView(node=member.info, reachable=True) for member in self._view.live.values()]
        now, info = asyncio.get_running_loop().time(), self._host.info
        departed = [
            NodeView(
                node=member.info,
                reachable=False,
                last_seen=now - since,
                last_error="" if member.info.status is NodeStatus.STOPPED else LEASE_ENDED,
            )
            for member, since in self._view.departed.values()
        ]
        others = [view for view in self._listed + departed if view.node.id != info.id]
        others.sort(key=lambda view: (view.node.id.key, view.node.id.namespace))
        return [NodeView(node=info, reachable=True, is_self=True), *others]

    async def next_change(self) -> None:
        """Wait until a member joins, leaves or changes.

        This returns after a short extra delay, which grows with the number of members. Callers examine all members each
        time it returns, and the delay lets them handle several changes at once.
        """
        await self.session.next_change()
        await asyncio.sleep(len(self._view.live) * _COLLECTING)

    def hosts_of(self, addressable_type: str) -> Sequence[NodeId]:
        """Return the ACTIVE nodes that host the actor type, sorted."""
        return self._view.hosts_of(addressable_type)

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the URL that a node has registered, or else the URL that this node's configuration has for it.

        Raises NodeNotFound if there is neither, and PlacementUnavailable if the list of members cannot be read.
        """
        if (url := self._url(node_id)) is None:
            await self._catch_up()
            if (url := self._url(node_id)) is None:
                raise NodeNotFound(str(node_id))
        return url

    def _url(self, node_id: NodeId) -> str | None:
        if (member := self._view.member(node_id)) is not None:
            return member.info.url
        departed = self._view.departed.get(member_key(node_id))
        return self.seeds.get(node_id) if departed is None else departed[0].info.url

    async def _catch_up(self) -> None:
        """Wait until this node's copy of the keys lists all members that etcd has now."""
        try:
            newest = await self._reading.ask("members")
        except OrbitError as error:
            raise PlacementUnavailable(f"the members cannot be read: {error}") from error
        if not await self.session.wait_for(lambda: self._view.revision >= newest):
            raise PlacementUnavailable("the members cannot be read: the watch lags behind")

    # ------------------------------------------------------------ actors

    @property
    def lease_ends(self) -> float:
        """The loop time at which this node's lease expires unless it is renewed; -inf without a lease."""
        return self.session.lease.ends

    def epoch_of(self, reference: AddressableReference) -> int | None:
        """Return the epoch under which this node may run the actor now, or None if it may not."""
        holding = self.session.holdings.actors.get(reference)
        return None if holding is None or self.permit() is None else holding.epoch

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        """Return the actor's node if the actor runs here or its node is cached, and None otherwise."""
        if self.epoch_of(reference) is not None:
            return self._node_id
        member = self._cache.get(reference) or self._old_cache.get(reference)
        return member.info.id if member is not None and member.life in self._view.live else None

    def note_stuck(self, node_id: NodeId, actors: Sequence[AddressableReference]) -> None:
        """Record a report from the node `node_id` that methods of these actors block its event loop.

        Those methods are still running there. So this node does not start the same actors while such reports keep
        coming.
        """
        if self._url(node_id) is not None:
            self._stuck.note(node_id, actors, asyncio.get_running_loop().time())

    def _holder_of(self, reference: AddressableReference) -> NodeId | None:
        """Return a node that has lost its lease but is still stuck in a method of the actor, or None."""
        stuck = self._stuck.nodes(reference, asyncio.get_running_loop().time())
        return next((node_id for node_id in stuck if self._view.member(node_id) is None), None)

    def awaited(self, addressable_type: str) -> str | None:
        """Return why actors of this type cannot be placed at the moment, or None if nothing delays them."""
        return self._waits.get(addressable_type) if self.permit() is not None else self._lacks_lease

    @property
    def _lacks_lease(self) -> str:
        return self.session.problem or "the lease of this node has expired"

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        """Forget the cached node of an actor, so that the next call looks it up again.

        If `reference` is None, wait until this node knows the members that etcd lists now, and then clear the whole
        cache.
        """
        if reference is None:
            await self._catch_up()
            self._cache, self._old_cache = {}, {}
        else:
            self._cache.pop(reference, None)
            self._old_cache.pop(reference, None)

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Return the node that hosts the actor, or that is chosen to host it.

        If the result is this node, then this node may run the actor now.

        Raises:
            AddressableNotFound: no node hosts the actor's type.
            OverloadedError: too many actors are placed on this node.
            DrainingError: the directory was stopped during the call.
            PlacementUnavailable: placing the actor takes too long.
        """
        # One question at a time for each actor: the answer to a second one might arrive after the actor's release.
        return self.known_home(addressable) or await self._placing.ask(addressable)

    async def _place(self, reference: AddressableReference) -> NodeId:
        loop, session, name = asyncio.get_running_loop(), self.session, reference.addressable_type
        began, failures = loop.time(), 0
        try:
            while isinstance(found := self.known_home(reference) or await self._look_up(reference), str):
                is_cut_off = session.renewed_at is not None and self.permit() is None  # another node may do better
                limit = session.lease_duration * PATIENCE if is_cut_off else self._view.longest_lease * _LONGEST_WAIT
                if loop.time() - began > limit:
                    raise PlacementUnavailable(f"{quote(str(reference))} has no home yet: {found}")
                self._waits[name], failures = found, failures + 1
                await asyncio.sleep(session.pause(failures))
        finally:
            if failures:
                self._waits.pop(name, None)
        return found

    async def _look_up(self, reference: AddressableReference) -> NodeId | str:
        """Make one attempt to find the actor's node, by asking the node that owns the actor's directory partition.

        Return the id of the actor's node, or a text that says why that node cannot be named yet.
        """
        if doubt := self._doubt:
            return doubt
        if self.permit() is None:
            # A node that may not be a member yet, since it copies the state, can still forward calls to the members.
            guessed = self._guess(reference) if self._host.waits else None
            return guessed or self._lacks_lease
        if (holder := self._holder_of(reference)) is not None:
            return f"{holder} is stuck in one of its methods"
        view, holdings = self._view, self.session.holdings
        hosts = view.hosts_of(reference.addressable_type)
        if (pinned := self._placement.place(reference, ())) is not None and pinned not in hosts:
            return pinned  # it does not register
        if not hosts:
            return await self._miss_hosts(reference)
        if len(holdings.actors) >= self._most_holdings:
            raise OverloadedError(f"node {self._node_id} is the home of {len(holdings.actors)} actors, its limit")
        check_names(reference, "")
        actor = actor_to_text(reference)
        owner = view.owners[partition := partition_of(actor)]
        if (member := view.live.get(owner.life)) is None:
            return self._guess(reference) or self.stalled or "its partition has no owner"
        self._lookups += 1
        self._check_later(reference)
        try:
            answer = await self.partitions.peer(member).locate(owner, actor, holdings.life)
        except OrbitError as error:
            return self._guess(reference) or f"the owner of its partition, {member.info.id}, does not answer: {error}"
        if answer.epoch:
            holdings.accept(reference, partition, owner, answer.epoch)
        else:
            self._unchecked.pop(reference, None)
            self._remember(reference, view.live.get(answer.life))
        return self.known_home(reference) or answer.waits or "the members are changing"

    @property
    def _doubt(self) -> str:
        """The reason why this node must not call the other members yet, or an empty string if it may call them.

        The directory's keys may have been copied from another cluster. The members in those keys would then belong to
        that other cluster, and this node must not work with them. Normally they would refuse its calls, because each
        call carries a membership token that identifies the caller's cluster. But nodes of earlier releases do not check
        these tokens. So this node waits if the keys list such a node.

        The wait ends after one lease duration, since nobody renews copied keys, and they expire within that time. It
        ends earlier if another member vouches for the keys (`View.vouch`), which proves that they are not a copy.
        """
        if (
            self._was_settled
            or self._view.blind_until is None
            or MEMBERSHIP_TAG not in self._host.info.capabilities.tags
        ):
            return ""
        for member in self._view.live.values():
            if MEMBERSHIP_TAG not in member.info.capabilities.tags:
                return f"{member.info.id} runs an earlier release, and has not shown yet that it uses this directory"
        return ""

    def _guess(self, reference: AddressableReference) -> NodeId | None:
        """Guess the actor's node when the owner of its directory partition cannot be asked, and cache the guess.

        The guess is the node that would be chosen if the actor were placed now. Most actors do run on that node. So
        they stay reachable after the node that owns their partition has failed.

        Return None if the chosen node is this node, or if no node hosts the actor's type.
        """
        if (chosen := self._placement.place(reference, self.hosts_of(reference.addressable_type))) is not None:
            self._remember(reference, self._view.member(chosen))
        return self.known_home(reference)

    def _remember(self, reference: AddressableReference, host: Member | None) -> None:
        if host is not None and host.info.id != self._node_id:
            if len(self._cache) >= _CACHED:
                self._cache, self._old_cache = {}, self._cache
            self._cache[reference] = host

    async def _miss_hosts(self, reference: AddressableReference) -> str:
        """Decide whether a call should wait or fail, when no known node hosts its actor's type.

        This first catches up with etcd, which may list a host by now.

        Returns:
            A text for messages that says why the caller has to wait.

        Raises:
            AddressableNotFound: there is still no host, and none is expected to register soon.
        """
        await self._catch_up()
        name, view = reference.addressable_type, self._view
        expected = itertools.chain([self._host.info], (member.info for member, _ in view.suspects.values()))
        is_expected = any(
            info.status is NodeStatus.ACTIVE and name in info.capabilities.addressable_types for info in expected
        )
        if not (view.hosts_of(name) or is_expected or self.cold_start):
            raise AddressableNotFound(str(reference))
        return "no node hosts its type"

    @property
    def stalled(self) -> str:
        """The reason why this node fails to assign owners to the directory's partitions.

        It is empty if all partitions have an owner, or if another node has to assign them.
        """
        if (problem := self.session.assignment_problem) and (count := self._view.ownerless):
            return f"{count} of {PARTITIONS} partitions have no owner, and this node cannot assign them: {problem}"
        return ""

    @property
    def cold_start(self) -> str:
        """The reason why this node, having just started, cannot place actors yet; an empty string once it can.

        Each node places the actors of its share of the directory's partitions. A new node must first be assigned its
        share, and learn where those actors run. Only that first wait is reported here, and not later waits after the
        failure of another node.
        """
        if self._view.blind_until is None:
            return ""
        gets_share = len(self._view.live) <= PARTITIONS and self._host.info.capabilities.addressable_types
        if self._view.needs_terms or (gets_share and not self.partitions.tables):
            return "it has not got its partitions yet"
        return next((table.waits for table in self.partitions.tables.values() if not table.is_complete), self._doubt)

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        """Give up this node's right to run the actor, and tell the node that owns the actor's directory partition.

        If that owner does not answer, it keeps directing the actor's calls to this node. The periodic `_sweep` then
        tells the owner again later.
        """
        self._drop(reference, epoch)
        try:
            await self._vacate(reference, epoch)
        except OrbitError as error:
            _log.debug("= %s is released later: %s", quote(str(reference)), error)
            self._check_later(reference)

    def _check_later(self, reference: AddressableReference) -> None:
        if len(self._unchecked) < self._most_holdings:
            self._unchecked[reference] = True

    async def _vacate(self, reference: AddressableReference, epoch: int) -> None:
        actor = actor_to_text(reference)
        if (member := self._view.live.get(self._view.owners[partition_of(actor)].life)) is not None:
            await self.partitions.peer(member).vacate(actor, epoch)
        if reference not in self.session.holdings.actors:
            self._unchecked.pop(reference, None)

    def _drop(self, reference: AddressableReference, epoch: int) -> None:
        actors = self.session.holdings.actors
        if reference in actors and actors[reference].epoch == epoch:
            del actors[reference]
            self.session.lease.number += 1

    async def _sweep(self) -> None:
        """Once per lease duration, drop old cache entries, and release actors that were placed here but never started.

        An actor is placed on a node when a call for it arrives. It is not started if that call is then cancelled, or
        names a method that does not exist.
        """
        while True:
            due = list(self._unchecked)
            await asyncio.sleep(self.session.lease_duration)
            self._cache, self._old_cache = {}, self._cache
            await self.partitions.purge()
            try:
                await self._release_unused([actor for actor in due if self._unchecked.pop(actor, False)])
            except OrbitError as error:
                _log.debug("= actors that never started are released later: %s", error)

    async def _release_unused(self, actors: list[AddressableReference]) -> None:
        types = dict.fromkeys(actor.addressable_type for actor in actors)
        active = {actor for name in types for actor in await self._host.active(name)}
        unused = [actor for actor in actors if actor not in active]
        self._unchecked.update(dict.fromkeys(unused, True))  # until the owner has confirmed the release
        held = [(actor, epoch) for actor in unused if (epoch := self.epoch_of(actor)) is not None]
        for actor, epoch in held:
            self._drop(actor, epoch)
        if held:
            await self._host.give_way(0.0)  # another shard may have started one just now
        for actor, epoch in held:
            await self._vacate(actor, epoch)
        for actor in [actor for actor in unused if actor in self._unchecked]:
            # The answer with its grant may be lost. Ask again, so that a later round can release it.
            self._unchecked.pop(actor, None)
            await self.refresh(actor)
            await self.resolve_addressable(actor)
