"""The node's side of the replicated directory: it keeps the node registered, finds other nodes, and places actors.

A known address or home is answered from the local replica without a message, where that is safe. The directory reports
that an actor has no home only after a linearizable read, and once all possible hosts have said what they host. A home
that has moved since is safe: its former node learns from `epoch_of` that it may no longer act.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import json
import logging
import math
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol, cast

from orbit_lite._base.background import spawn
from orbit_lite.directory.cold_start import ColdStart
from orbit_lite.directory.documents import check_lease
from orbit_lite.directory.drift import CLOCK_DRIFT
from orbit_lite.directory.placement import Placement
from orbit_lite.directory.questions import Questions
from orbit_lite.directory.replicated.commands import (
    LONGEST_TICK_MS,
    ActorPlacement,
    Command,
    Place,
    Refusal,
    Refused,
    Release,
    Reply,
    Tick,
    decode_reply,
    encode_command,
)
from orbit_lite.directory.replicated.heartbeats import AskWitness, Heartbeats
from orbit_lite.directory.replicated.leases import (
    Answer,
    Pace,
    Renew,
    Testify,
    held_by,
    is_expiry,
    is_suspected,
    length_of,
    plain,
)
from orbit_lite.directory.replicated.machine import Change, DirectoryMachine, NodeChange, NodeRecord, Resync
from orbit_lite.directory.replicated.registration import NodeSuperseded, Registration
from orbit_lite.directory.watch import Watch
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    ConfigurationError,
    InternalError,
    NetworkError,
    NodeNotFound,
    OrbitError,
    OverloadedError,
    ParseError,
    Status,
    StorageError,
    TimeoutError,
)
from orbit_lite.model import AddressableReference, LiteKind, NodeId, NodeInfo, NodeStatus, NodeView
from orbit_lite.model.nodes import LEASE_ENDED
from orbit_lite.raft import RaftConsensus
from orbit_lite.raft.proposals import Deadlines, Overdue

_log = logging.getLogger("orbit_lite.directory")

#: Seconds for which the list of members is reused, so that callers in a loop cost little.
LISTING = 1.0
#: Tag of a node that cannot run some of its types yet: their names, as JSON.
_WITHHELD_TAG = "orbit.withheld"
#: Seconds before a request with an unknown outcome is retried.
_PAUSE = 0.05
#: Most seconds before a caller that waits for a node checks again, even without news.
_LOOK_AGAIN = 1.0
#: Most places to try for an actor when candidates turn out to be gone.
_ATTEMPTS = 3
#: Factor by which a lease on heartbeats may grow when renewals are slow.
_GROWTH = 4
#: Seconds between attempts while all hosts are full: meanwhile they deactivate idle actors.
_ROOM_PAUSES = (0.05, 0.1, 0.2, 0.4, 0.8)


class PlacementUnavailable(ClusterError):
    """The cluster could not agree on a home for an actor, for example without a majority. Nothing ran."""

    code = Status.UNAVAILABLE
    orb_code = "ORB-1307"
    retryable = True


class ReplicatedLog(Protocol):
    """The part of RaftConsensus that the directory needs."""

    async def propose(self, machine: str, data: bytes, *, timeout: float | None = ...) -> bytes: ...

    async def read(self, timeout: float | None = ...) -> None: ...

    def is_leader(self) -> bool: ...

    def get_leader(self) -> NodeId | None: ...

    def get_cluster_nodes(self) -> Sequence[NodeId]: ...

    def get_address(self, node_id: NodeId) -> str: ...

    def get_current_term(self) -> int: ...


class ReplicatedDirectory:
    """A node's directory of members and actors, kept in a state machine that all members replicate.

    `start` registers the node and keeps it registered. While the node is the leader, it also writes the elapsed time to
    the log; leases are measured by that time. `stop` tells the cluster that the node hosts no actors any more.

    Args:
        log: the replicated log. It must apply its committed commands of the kind DIRECTORY to `machine`.
        info: describes this node; None for a node that only reads the directory.
        incarnation: a number for this start of the node, larger than for all earlier starts.
        lease_duration: seconds for which the cluster trusts a node without hearing from it.
        placement: chooses a host for an actor, and pins actors to nodes.
        seeds: addresses of nodes that do not register, such as the nodes of Orbit-RS.
        expected_nodes: how many nodes start together. The first placements wait briefly for them.
        request_timeout: seconds for one request to the cluster.
        grace: the seconds at the end of its lease that the node reserves for stopping its actors.
        witnesses: a function that sends a heartbeat to another member. If it is passed and `log` is a `RaftConsensus`,
            heartbeats renew the leases. The cluster then replaces a silent node after `failover_timeout` seconds.
    """

    def __init__(
        self,
        log: ReplicatedLog,
        machine: DirectoryMachine,
        info: NodeInfo | None = None,
        *,
        incarnation: int = 0,
        lease_duration: float = 15.0,
        tick_interval: float = 1.0,
        placement: Placement | None = None,
        seeds: Mapping[NodeId, str] | None = None,
        expected_nodes: int = 1,
        request_timeout: float = 10.0,
        grace: float = 0.0,
        witnesses: AskWitness | None = None,
        failover_timeout: float = 2.0,
    ) -> None:
        check_lease(lease_duration)
        shortest = lease_duration if witnesses is None else failover_timeout
        if not 0 < shortest <= lease_duration:
            raise ConfigurationError(f"failover_timeout={shortest}: must be above 0, up to {lease_duration:g} s")
        if not 0 < tick_interval <= LONGEST_TICK_MS / 1000:
            raise ConfigurationError(
                f"tick_interval={tick_interval}: must be above 0, up to {LONGEST_TICK_MS / 1000:g} s"
            )
        if not 0 <= grace < shortest * (1 - CLOCK_DRIFT):
            raise ConfigurationError(f"grace={grace}: must be less than the lease of {shortest:g} seconds")
        self.machine = machine
        self._log = log
        self._stand_in: Callable[..., Coroutine[Any, Any, bytes]] | None = None
        #: Puts a `Place` into an entry that it shares with others and with claims; see `Journal._place`.
        self.carry: Callable[[AddressableReference, NodeId], asyncio.Future[Any]] | None = None
        #: The same for a `Release`. It returns None if it cannot.
        self._carry_release: Callable[[AddressableReference, NodeId, int], asyncio.Future[Any] | None] = lambda *_: None
        # While the node has its lease, a majority answers, and a shared entry is late only because others are ahead.
        self._deadlines = Deadlines(reprieve=lambda: 0.0 if self.permit() is None else _LOOK_AGAIN)
        self._registration = Registration(
            self._ask,
            machine,
            info,
            incarnation=incarnation,
            lease_duration=lease_duration,
            request_timeout=request_timeout,
            grace=grace,
            read=log.read,
        )
        #: The node does not register while this is clear.
        self._may_register = asyncio.Event()
        self._may_register.set()
        #: See `Homes.permit`. This is the method itself, because every call of an actor needs it.
        self.permit = self._registration.lease.permit
        self._registration.lease.assured = self._assured
        self._lease_duration = lease_duration
        self._tick_interval = tick_interval
        self._placement = placement or Placement()
        self._seeds = dict(seeds or {})
        self._request_timeout = request_timeout
        self._settled_at = 0.0  # loop time; by then every running node has registered
        self._news = asyncio.Event()  # set at the next change of a node, then replaced
        self._listed: tuple[float, Sequence[NodeView]] | None = None
        self._unlisten: Callable[[], None] | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._cold_start = ColdStart(self, expected_nodes)
        self._placing = Questions(self._place)
        self._witnesses = witnesses
        self._pace = Pace(shortest, min(_GROWTH * shortest, lease_duration), grace)
        self._heartbeats: Heartbeats | None = None
        self._held: set[AddressableReference] = set()  # the actors in which nodes without a lease are stuck

    # ------------------------------------------------------------ start and stop

    async def start(self, info: NodeInfo | None = None, *, incarnation: int | None = None) -> None:
        """Start registering this node in the background, and advancing the cluster's clock while the node leads.

        `has_lease` tells when the node is registered. Pass `info` and `incarnation` here if they were unknown when the
        directory was created.
        """
        if self._tasks:
            raise ConfigurationError("the directory was started before")
        registration = self._registration
        registration.info = registration.info if info is None else info
        registration.incarnation = registration.incarnation if incarnation is None else incarnation
        self._settled_at = asyncio.get_running_loop().time() + self._lease_duration
        self._unlisten = self.machine.listen(self._follow)
        self._find_held()
        self._tasks.append(spawn(self._measure_time(), "directory clock"))
        if registration.info is not None:
            if self._witnesses is not None:
                log = cast(RaftConsensus, self._log)
                self._heartbeats = Heartbeats(log, self.machine, registration, self._pace, self._ask, self._witnesses)
                self._tasks.append(spawn(self._heartbeats.run(), "directory heartbeats"))
            self._tasks.append(spawn(self._stay_registered(), "directory registration"))
            self._tasks.append(spawn(self._cold_start.begin_at(registration.has_begun), "directory cold start"))

    async def _stay_registered(self) -> None:
        await self._may_register.wait()
        await self._registration.stay()

    async def stop(self, timeout: float = 2.0) -> None:
        """End the directory's tasks, and deregister this node within `timeout` seconds. Idempotent."""
        tasks, self._tasks, self._heartbeats = self._tasks, [], None
        for task in tasks:
            task.cancel()
        try:
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._placing.close()
            if tasks:
                await self.leave(timeout)
        finally:
            self._registration.lease.end()
            self._deadlines.stop()
            if self._unlisten is not None:
                self._unlisten()
                self._unlisten = None

    async def leave(self, timeout: float = 2.0) -> None:
        """Tell the cluster that this node hosts no actors any more, so that other nodes may take them over.

        This waits at most `timeout` seconds for the cluster's confirmation.
        """
        info = self._registration.info
        if info is None or info.status is NodeStatus.STOPPED or self.failure is not None:
            return
        had_lease = self.has_lease
        try:
            async with asyncio.timeout(timeout):
                await self.set_self(replace(info, status=NodeStatus.STOPPED, lease=None))
        except (OrbitError, builtins.TimeoutError) as error:
            if had_lease:
                reason = str(error) or f"the cluster did not confirm it within {timeout:g} s"
                _log.warning("%s could not be deregistered; its lease runs out by itself: %s", info.id, reason)

    async def _withdraw(self) -> bytes | None:
        """Give up this node's lease. This is used when the node lags too far behind the replicated log.

        Returns:
            An encoded command for the caller to propose. It lets other nodes take over this node's actors. None for a
                node that only reads the directory.
        """
        info = self._registration.info
        if info is None:
            return None
        absent = replace(withholding(info, info.capabilities.addressable_types), status=NodeStatus.STOPPED)
        return encode_command(await self._registration.withdraw(absent))

    def _use_stand_in(self, propose: Callable[..., Coroutine[Any, Any, bytes]] | None) -> None:
        """Send the directory's commands through `propose` instead of the local log. None switches back to the log.

        A node that has left the Raft group cannot propose to its own log, but must renew its lease until it calls
        `leave`. It therefore passes a function that forwards its commands to another member.
        """
        self._stand_in = propose
        if self._heartbeats is not None:
            self._heartbeats.has_stand_in = propose is not None

    # ------------------------------------------------------------ this node

    @property
    def on_lease_lost(self) -> Callable[[float], None] | None:
        """The callback for when this node must stop its actors. It gets the seconds that are left for that.

        Other nodes may run the actors after those seconds. They are normally `grace`, but less if the callback is late.
        """
        return self._registration.on_lease_lost

    @on_lease_lost.setter
    def on_lease_lost(self, callback: Callable[[float], None] | None) -> None:
        self._registration.on_lease_lost = callback

    @property
    def failure(self) -> NodeSuperseded | None:
        """Why this node can never register again; None while it can."""
        return self._registration.failure

    async def set_self(self, info: NodeInfo) -> None:
        """Register a new description of this node, and return when the cluster knows it. This also renews the lease.

        The errors of `RaftConsensus.propose` pass through. After an error, the registration is retried in the
        background.

        Raises:
            NodeSuperseded: a newer process has taken over this node's id.
            OverloadedError: the cluster has too many nodes.
        """
        await self._registration.set(info)

    def set_seeds(self, seeds: Mapping[NodeId, str]) -> None:
        """Replace the seeds: the configured addresses of nodes that do not register."""
        self._seeds = dict(seeds)

    def announce(self, info: NodeInfo) -> None:
        """Register a new description of this node in the background, without waiting for the cluster."""
        self._registration.announce(info)

    @property
    def has_lease(self) -> bool:
        """Whether this node has a valid lease now, and so may run actors."""
        return self._registration.has_lease

    @property
    def lease_ends(self) -> float:
        """The event loop's time until which this node may run actors without a renewal of its lease.

        This time is sent to the node's shards (its other event loops), which rely on it even if the lease changes
        later. The node may switch to a shorter lease before a shard hears of that. To be safe in that case too, the
        result may be earlier than the end of the present lease.
        """
        ends = self._registration.lease.ends
        if self._heartbeats is not None and len(self._log.get_cluster_nodes()) > 1:
            now = asyncio.get_running_loop().time()
            ends = min(ends, now + self._pace.certain(now))
        self._registration.promised = max(self._registration.promised, ends)
        return ends

    def _assured(self) -> float:
        """Return for how many more seconds this node's lease certainly lasts, if the node is the cluster's only member.

        Return 0 for a node that is not the only member.

        Leases are measured by a clock in the log, which only the leader's `Tick` entries advance. A sole member is the
        leader, and writes all those entries itself. So its replica shows how much of its lease is left. The result is
        only half of that time, because some ticks may be written but not applied yet.
        """
        log, registration = self._log, self._registration
        is_raft = self._heartbeats is not None or isinstance(log, RaftConsensus)
        if not is_raft or registration.info is None or not registration.is_current:
            return 0.0
        record = self.machine.nodes[registration.info.id]
        is_alone = log.is_leader() and list(log.get_cluster_nodes()) == [record.info.id]
        if not is_alone or is_suspected(record.register) or registration.length < math.inf:
            return 0.0
        return max(0, record.register.lease_ms - self.machine.age_of(record)) / 2000

    def epoch_of(self, reference: AddressableReference) -> int | None:
        """Return the actor's epoch (the fencing token for its writes) if this node may run the actor now, else None."""
        placement = self.machine.actors.get(reference)
        info = self._registration.info
        if placement is None or info is None or placement.node_id != info.id or not self.has_lease:
            return None
        if self._held and reference in self._held:
            return None  # a `Place` that was under way came after the hold
        record = self.machine.nodes.get(info.id)
        return placement.epoch if record is not None and record.incarnation == self._registration.incarnation else None

    async def release(self, reference: AddressableReference, epoch: int) -> None:
        """Tell the cluster that this node no longer runs the actor, so that the actor can be placed anew.

        The errors of `RaftConsensus.propose` pass through.
        """
        info = self._registration.info
        if info is None:
            return
        entry = self._carry_release(reference, info.id, epoch)
        if entry is None or not await self._is_applied(entry, reference):
            await self._ask(Release(reference, info.id, epoch))

    # ------------------------------------------------------------ the leases of others

    def _witness(self, request: Renew | Testify) -> Answer:
        """Answer another member's heartbeat, or the leader's question about a node whose heartbeats have stopped.

        Raises ClusterError if this directory does not handle heartbeats now, for example before it has started.
        """
        if self._heartbeats is None:
            raise ClusterError("this node is no witness of leases now", code=Status.UNAVAILABLE)
        return self._heartbeats.answer(request)

    def _note_stuck(self, node_id: NodeId, actors: Iterable[AddressableReference]) -> None:
        """Record a report from the node `node_id` that methods of these actors block its event loop.

        Those methods are still running there. So the actors are not placed on another node while such reports keep
        coming.
        """
        if self._heartbeats is not None:
            self._heartbeats.note_stuck(node_id, actors)

    def _find_held(self) -> None:
        expired = [record for record in self.machine.nodes.values() if is_suspected(record.register)]
        self._held = {actor for record in expired for actor in held_by(record.register)}

    # ------------------------------------------------------------ who is where

    def members(self) -> Sequence[NodeView]:
        """Return the members, this node first. The list is cached for a second, unless something changes.

        Until the cluster has registered this node, its knowledge of the other nodes may be outdated.
        """
        now = asyncio.get_running_loop().time()
        if self._listed is None or now - self._listed[0] > LISTING:
            self._listed = now, self._list_members()
        return self._listed[1]

    def _list_members(self) -> list[NodeView]:
        info, nodes = self._registration.info, self.machine.nodes
        is_current = info is None or self._registration.is_current
        views = [
            NodeView(
                node=plain(record.info),
                reachable=is_current and record.info.status is not NodeStatus.STOPPED,
                last_seen=self._silence_of(record),
                last_error=LEASE_ENDED if is_expiry(record.register) else "",
            )
            for node_id, record in sorted(nodes.items())
            if not self._is_me(node_id)
        ]
        for node_id in self._log.get_cluster_nodes():
            if node_id not in nodes and not self._is_me(node_id):
                away = NodeInfo(node_id, self._url(node_id) or "", 0, status=NodeStatus.STOPPED)
                views.append(NodeView(node=away, reachable=False, last_error="the cluster has no word from it"))
        if info is not None:
            views.insert(0, NodeView(node=info, reachable=True, is_self=True))
        return views

    def _silence_of(self, record: NodeRecord) -> float:
        heard = None if self._heartbeats is None else self._heartbeats.silence(record)
        return self.machine.age_of(record) / 1000 if heard is None else heard

    def hosts_of(self, addressable_type: str) -> tuple[NodeId, ...]:
        """Return the ACTIVE nodes that host the type, sorted, as far as this node knows."""
        return self.machine.hosts_of(addressable_type)

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return a node's endpoint.

        Prefer the endpoint that the node has registered. Otherwise use its configured address (a seed), and as a last
        resort the address that Raft has for the node.

        Raises NodeNotFound or NotLeader.
        """
        url = self._url(node_id)
        if url is None:
            await self._log.read(self._request_timeout)
            url = self._url(node_id)
        if url is None:
            raise NodeNotFound(str(node_id))
        return url

    def _url(self, node_id: NodeId) -> str | None:
        record = self.machine.nodes.get(node_id)
        if record is not None:
            return record.info.url
        return self._seeds.get(node_id) or self._log.get_address(node_id) or None

    def known_home(self, reference: AddressableReference) -> NodeId | None:
        """Return the actor's node from the local replica, or None if the caller has to wait or ask the cluster."""
        placement = self.machine.actors.get(reference)
        if placement is None or (self._is_starting and self._is_me(placement.node_id)):
            return None
        return None if self._held and reference in self._held else placement.node_id

    def _next_home(self, reference: AddressableReference) -> NodeId | None:
        """Choose a node for an actor that is not placed yet, without placing it there.

        Return None if the actor already has a node, or if no node can be chosen at the moment.
        """
        actors = self.machine.actors
        if not actors or reference in actors or reference in self._held or self.permit() is None or self._is_starting:
            return None
        hosts = self.machine.hosts_of(reference.addressable_type)
        home = self._placement.place(reference, hosts)
        return home if home in hosts else None

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Return the node that hosts the actor. If the actor has no node yet, place it on one.

        While the cluster starts, this waits for a leader, for this node's registration, and for nodes that may host the
        actor. `awaited` tells what it is waiting for.

        Raises:
            AddressableNotFound: it is certain that no node hosts the actor's type.
            OverloadedError: no node has room for the actor.
            DrainingError: this directory was stopped during the call.
            PlacementUnavailable: the cluster has stopped answering.
        """
        return self.known_home(addressable) or await self._carried(addressable) or await self._placing.ask(addressable)

    def awaited(self, addressable_type: str) -> str | None:
        """Return why actors of this type cannot be placed at the moment, or None if nothing delays them."""
        if self._log.get_leader() is None:
            return "nobody leads the cluster"
        if not self._registration.is_known:
            problem = self._registration.problem
            return "this node is not registered yet" + (f": {problem}" if problem is not None else "")
        if not self.hosts_of(addressable_type):
            for node_id, record in self.machine.nodes.items():
                if addressable_type in _withheld_by(record.info):
                    return f"{node_id} hosts such actors, but has not reached their state yet"
        silent = [str(node_id) for node_id in self._log.get_cluster_nodes() if node_id not in self.machine.nodes]
        if silent and not self.hosts_of(addressable_type) and asyncio.get_running_loop().time() < self._settled_at:
            return f"{', '.join(silent)} did not say yet which actors they host"
        return None

    @property
    def _is_starting(self) -> bool:
        """Whether this node still waits for its first registration since it started.

        Until then, the local replica may show only the registration from before the restart.
        """
        return not self._registration.has_begun.is_set() and self._registration.info is not None and bool(self._tasks)

    def _is_me(self, node_id: NodeId) -> bool:
        return self._registration.info is not None and node_id == self._registration.info.id

    async def _place(self, reference: AddressableReference) -> NodeId:
        if self._is_starting:
            await self._registration.has_begun.wait()  # then there is a leader, and this replica is up to date
        if not self.machine.actors:
            await self._cold_start.wait()
        while reference in self._held:
            await self._news.wait()
        try:
            for pause in _ROOM_PAUSES:
                with contextlib.suppress(OverloadedError):
                    return await self._find_room(reference)
                await asyncio.sleep(pause)
            return await self._find_room(reference)
        except (AddressableNotFound, OverloadedError, ParseError):
            raise
        except (ClusterError, NetworkError, TimeoutError, StorageError, InternalError) as error:
            raise _unavailable(reference, error) from error

    async def _find_room(self, reference: AddressableReference) -> NodeId:
        refused: Refused | None = None
        full: set[NodeId] = set()
        for _ in range(_ATTEMPTS):
            hosts = [node_id for node_id in self.hosts_of(reference.addressable_type) if node_id not in full]
            home = self._placement.place(reference, hosts)
            if home is None and not full:
                hosts = await self._await_hosts(reference.addressable_type)
                home = self._placement.place(reference, hosts)
            if home is None or home in full:
                break
            if home not in hosts:
                return home  # pinned to a node that does not register
            reply = await self._ask(Place(reference, home))
            if isinstance(reply, ActorPlacement):
                return reply.node_id
            if isinstance(reply, Refused):
                refused = reply
                full.add(home)
        if refused is not None:
            raise OverloadedError(f"{reference} has no home: {refused.message}")
        raise AddressableNotFound(str(reference))

    async def _carried(self, reference: AddressableReference) -> NodeId | None:
        """Try to place the actor on a node without a log entry of its own, and return the actor's node.

        The placement is added to a shared log entry, which also holds other placements and actors' state changes.

        Return None if the actor still has no node. The caller then sends a separate `Place` command, which either
        places the actor or tells why that is impossible.
        """
        if self.carry is None or (home := self._next_home(reference)) is None:
            return None
        try:
            entry = self.carry(reference, home)
        except OrbitError:
            return None
        return self.known_home(reference) if await self._is_applied(entry, reference) else None

    async def _is_applied(self, entry: asyncio.Future[Any], reference: AddressableReference) -> bool:
        """Wait until the log entry that places or releases the actor is applied, and return True.

        The entry may also carry the commands of other actors. Return False if the entry has failed. Raise
        PlacementUnavailable if it is not applied within the request timeout.
        """
        self._deadlines.add(entry, entry.get_loop().time() + self._request_timeout)
        try:
            await entry
        except OrbitError:
            return False
        except Overdue:
            raise _unavailable(reference, f"no majority has answered within {self._request_timeout:g} s") from None
        finally:
            self._deadlines.remove(entry)
        return True

    async def _await_hosts(self, addressable_type: str) -> list[NodeId]:
        """Wait for nodes that host the actor type, and return them.

        The list is empty only if there certainly are none.
        """
        await self._log.read(self._request_timeout)
        while not (hosts := self.hosts_of(addressable_type)) and self.awaited(addressable_type) is not None:
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(_LOOK_AGAIN):
                    await self._news.wait()
        return list(hosts)

    def _follow(self, change: Change) -> None:
        self._registration.follow(change)
        if isinstance(change, (NodeChange, Resync)):
            if self._heartbeats is not None:
                self._heartbeats.follow(change)
            self._find_held()
            self._listed = None
            news, self._news = self._news, asyncio.Event()
            news.set()

    async def next_change(self) -> None:
        """Wait until a member joins, leaves or changes."""
        await self._news.wait()

    def watch(self, *, max_waiting: int = 1_024) -> Watch:
        """Return an async iterator over the directory's changes, as this node applies them. See `Watch`."""
        return Watch(self.machine, max_waiting=max_waiting)

    async def refresh(self, reference: AddressableReference | None = None) -> None:
        """Return once this node knows everything that the cluster had decided at the call. Raises NotLeader."""
        await self._log.read(self._request_timeout)
        self._listed = None

    # ------------------------------------------------------------ the log

    async def _ask(self, command: Command, timeout: float | None = None) -> Reply:
        """Propose a command to the replicated log, and return the directory's reply.

        After a retryable error, the command is proposed again until the timeout. The exception is `Tick`, which would
        advance the cluster's clock twice if both proposals were committed.
        """
        limit = self._request_timeout if timeout is None else timeout
        data, propose = encode_command(command), self._stand_in or self._log.propose
        deadline = asyncio.get_running_loop().time() + limit
        while True:
            try:
                reply = decode_reply(await propose(LiteKind.DIRECTORY, data, timeout=limit))
            except OrbitError as error:
                limit = deadline - asyncio.get_running_loop().time()
                if isinstance(command, Tick) or not error.retryable or limit <= _PAUSE:
                    raise
                await asyncio.sleep(_PAUSE)
                continue
            if isinstance(reply, Refused) and reply.reason is Refusal.MALFORMED:
                raise ParseError(f"the directory does not take {command}: {reply.message}")
            return reply

    async def _measure_time(self) -> None:
        """While this node is the leader, regularly write the elapsed time to the log, as `Tick` entries.

        These entries advance the cluster's clock, by which leases expire. No ticks are written while heartbeats renew
        the leases of all nodes, because the clock is not needed then.
        """
        loop = asyncio.get_running_loop()
        measured: tuple[int, float] | None = None  # the term, and the time of its last tick
        while True:
            await asyncio.sleep(self._tick_interval)
            if not self._log.is_leader():
                continue
            if self._heartbeats is not None and not any(map(_needs_clock, self.machine.nodes.values())):
                measured = None
                continue
            if 0 < self._assured() < self._lease_duration / 4:  # its own renewal is late
                continue
            term, now = self._log.get_current_term(), loop.time()
            began = measured[1] if measured is not None and measured[0] == term else now
            measured = term, now
            try:
                await self._ask(Tick(term, int((now - began) * 1000)), timeout=self._request_timeout)
            except OrbitError as error:
                _log.debug("the cluster's clock stood still for a tick: %s", error)

    def __repr__(self) -> str:
        info = self._registration.info
        name = info.id if info is not None else "an asker"
        return f"<ReplicatedDirectory of {name}, {'with' if self.has_lease else 'without'} lease, {self.machine!r}>"


def _unavailable(reference: AddressableReference, reason: object) -> PlacementUnavailable:
    return PlacementUnavailable(f"{reference} has no home that the cluster agreed on: {reason}")


def withholding(info: NodeInfo, types: Sequence[str]) -> NodeInfo:
    """Return a copy of a node's description in which these actor types are listed as "not ready" instead of "hosted".

    If no other node hosts such a type, calls to its actors wait for this node to become ready.
    """
    capabilities = info.capabilities
    hosted = tuple(name for name in capabilities.addressable_types if name not in types)
    tags = {**capabilities.tags, _WITHHELD_TAG: json.dumps([*_withheld_by(info), *types])}
    return replace(info, capabilities=replace(capabilities, addressable_types=hosted, tags=tags))


def _withheld_by(info: NodeInfo) -> Sequence[str]:
    names: list[str] = json.loads(info.capabilities.tags.get(_WITHHELD_TAG, "[]"))
    return names


def _needs_clock(record: NodeRecord) -> bool:
    return length_of(record.register) == math.inf or is_suspected(record.register)
