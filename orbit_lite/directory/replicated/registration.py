"""Keeps a node registered in the replicated directory, and tracks its lease.

The node may run its actors while both its leases last: a short lease on heartbeats, if it has registered one (see
`leases`), and the lease in the log, which it renews with periodic `Register` entries. It measures both with its own
clock, and ends them earlier than the cluster does. A node that has lost its lease begins a new registration with a
higher `incarnation`, as a restarted node does. Its actors get a home with a new epoch, here or elsewhere, so their old
and new activations cannot be confused.

A `Register` entry takes effect on the other members even while this node applies nothing. So a node asks for a lease
only once it has applied all that the cluster has committed. A node that copies the state or replays the log gets no
actors.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable
from typing import Protocol

from orbit_lite.directory.documents import LONGEST_LEASE_MS
from orbit_lite.directory.drift import usable
from orbit_lite.directory.lease import LocalLease
from orbit_lite.directory.replicated.commands import Command, Refusal, Refused, Register, Registered, Reply, Tick
from orbit_lite.directory.replicated.leases import Answer, Support, is_suspected, with_length
from orbit_lite.directory.replicated.machine import Change, DirectoryMachine, NodeChange, NodeFull, PlacementChange
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError, OverloadedError, Status
from orbit_lite.model import NodeId, NodeInfo, NodeStatus

_log = logging.getLogger("orbit_lite.directory")

#: Share of the lease after which the registration is renewed: two renewals may fail.
_RENEWAL = 1 / 3
#: Factor by which the lease in the log is longer beside one on heartbeats.
_FALLBACK = 2
#: Failures in a row before a warning: at first, and right after a leader was lost, there is none.
_PATIENCE = 5


class NodeSuperseded(ClusterError):
    """A newer process was started with this node's id, so this process hosts no actors any more."""

    code = Status.ABORTED
    orb_code = "ORB-1306"


class Ask(Protocol):
    """A function that sends a command to the cluster and returns the reply."""

    async def __call__(self, command: Command, timeout: float | None = None) -> Reply: ...


class Registration:
    """Registers one node in the replicated directory, and renews its lease.

    For `lease_duration`, `request_timeout` and `grace`, see `ReplicatedDirectory`.

    Args:
        info: describes the node; None for a node that only reads the directory and never registers.
        incarnation: the number with which this process first registers. It must be larger than all numbers that the
            node has used before.
        read: waits until the local replica has all committed entries (`ReplicatedLog.read`); None if the replica is
            never behind.

    Attributes:
        on_lease_lost: called when the node must stop its actors, with the seconds that are left for that.
    """

    def __init__(
        self,
        ask: Ask,
        machine: DirectoryMachine,
        info: NodeInfo | None,
        *,
        incarnation: int,
        lease_duration: float,
        request_timeout: float,
        grace: float,
        read: Callable[[float], Awaitable[None]] | None = None,
    ) -> None:
        self.info = info
        self.incarnation = incarnation
        self.on_lease_lost: Callable[[float], None] | None = None
        #: Why this node can never register again; None while it can.
        self.failure: NodeSuperseded | None = None
        #: Set when the cluster has registered this process for the first time.
        self.has_begun = asyncio.Event()
        #: Whether the replica has all that was committed before this process began.
        self.has_caught_up = False
        #: Whether the node has no lease, and waits for its replica before it asks for one.
        self.is_catching_up = False
        #: Why the last attempt failed; None when it did not.
        self.problem: OrbitError | None = None
        #: The witnesses' support for this registration, and the seconds for which it counts (inf if none is needed).
        self.support = Support()
        self.length = math.inf
        #: The latest time until which shards were told that they may run actors.
        self.promised = -math.inf
        self._wanted = self._proposed = math.inf  # lengths: the next to register, and that of `_revision`
        self._supported_from = math.inf  # the support has had no gap since this time
        self._logged_until = -math.inf  # the end of the lease in the log
        self._grace = grace
        self._ask = ask
        self._read = read
        self._asked_incarnation: int | None = None  # of the latest `Register` entry that was sent
        self._machine = machine
        self._revision = 0
        self._lease_duration = lease_duration
        self._request_timeout = min(request_timeout, lease_duration * _RENEWAL)
        self.lease = LocalLease(lease_duration, grace, self._lease_lost)
        self._renew = asyncio.Event()
        self._is_supported = asyncio.Event()
        self._registering = asyncio.Lock()

    # ------------------------------------------------------------ saying what this node is

    async def set(self, info: NodeInfo) -> None:
        """Register a new description of the node, and wait for the cluster's reply.

        If the attempt fails, its error is raised, and the registration is retried in the background.
        """
        self._take(info)
        try:
            await self._register()
        finally:
            self._renew.set()

    def announce(self, info: NodeInfo) -> None:
        """Register a new description of the node in the background, without waiting for the cluster."""
        self._take(info)
        self._renew.set()

    def _take(self, info: NodeInfo) -> None:
        if self.info is not None and info.id != self.info.id:
            raise ConfigurationError(f"node {self.info.id} cannot speak for {info.id}")
        if info != self.info:
            self._revise()
            self.info = info

    def _revise(self) -> None:
        self._revision += 2  # the one between is for the leader's suspicion

    async def stay(self) -> None:
        """Keep the node registered. Returns only when another process has taken its id."""
        failures = 0
        loop = asyncio.get_running_loop()
        while True:
            self._renew.clear()
            began = loop.time()  # the lease, too, counts from the moment when we ask for it
            try:
                await self._register()
                self.problem, failures = None, 0
                following = began + self._logged_length * _RENEWAL
            except NodeSuperseded as error:
                _log.error("%s", error, extra={"code": error.orb_code})
                return
            except OrbitError as error:
                self.problem, failures = error, failures + 1
                if failures == _PATIENCE:
                    _log.warning("the registration was not renewed; the node keeps trying: %s", error)
                following = loop.time() + self._lease_duration * _RENEWAL / 10
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout_at(following):
                    await self._renew.wait()

    async def _register(self) -> None:
        """Send one `Register` entry to the cluster, and start, extend or end the lease as the reply says."""
        async with self._registering:
            info = self.info
            if info is None:
                raise ConfigurationError("this directory was made without a node to register")
            if self.failure is not None:
                raise self.failure
            self._move_end()  # the lease may be over before its timer has run
            wait = self.lease.vacant_from - asyncio.get_running_loop().time()
            if wait > 0:  # before a goodbye, too: it frees the actors at once
                await asyncio.sleep(wait)
            if not self.has_lease and info.status is not NodeStatus.STOPPED:
                await self._catch_up()
                if self.has_begun.is_set():
                    await self._await_support()
            asked = asyncio.get_running_loop().time()
            register = self._prepare(info := self.info or info, asked)
            self._asked_incarnation = register.incarnation
            reply = await self._ask(register, timeout=self._request_timeout)
            match reply:
                case Registered() if info.status is NodeStatus.STOPPED:
                    self.lease.end()
                case Registered():
                    self.has_begun.set()
                    if register.incarnation == self.incarnation:  # else the lease was lost meanwhile
                        self._registered(asked)
                case Refused(Refusal.SUPERSEDED, message) if not self.has_begun.is_set():
                    self._follow_up(info.id)
                    raise ClusterError(f"{info.id} is registered as a later start than this: {message}", retryable=True)
                case Refused(Refusal.SUPERSEDED, message):
                    self.failure = NodeSuperseded(message)
                    self.lease.lose()
                    raise self.failure
                case Refused(Refusal.FULL, message):
                    raise OverloadedError(f"{info.id} cannot be registered: {message}")
                case _:
                    raise ClusterError(f"{info.id} cannot be registered: {reply}")

    async def _catch_up(self) -> None:
        """Wait until the replica has all that the cluster has committed. Raises OrbitError if that takes too long."""
        self.is_catching_up = True
        try:
            if self._read is not None:
                await self._read(self._request_timeout)
        except OrbitError:
            if self._asked_incarnation == self.incarnation:  # it may be registered, and its heartbeats would keep it so
                self._begin_registration()
            raise
        self.is_catching_up = False
        self.has_caught_up = True

    async def withdraw(self, info: NodeInfo) -> Register:
        """Give up the node's lease, and wait until the node has certainly stopped running actors.

        Args:
            info: the node's description, with the status STOPPED. It becomes part of the result.

        Returns:
            A log entry for the caller to propose. It lets other nodes take over the actors that this node has had, in
                this registration and in all earlier ones.
        """
        self.lease.lose()
        self._revise()
        goodbye = Register(info, self.incarnation, self._revision, int(self._lease_duration * 1000))
        self._begin_registration()
        await asyncio.sleep(self.lease.vacant_from - asyncio.get_running_loop().time())
        return goodbye

    async def _await_support(self) -> None:
        """Before the node registers, wait briefly until a majority of the Raft voters has answered its heartbeats.

        There are two kinds of lease: a short lease that heartbeats renew, and a long lease that log entries renew. The
        node may register with the short lease only after a majority has answered. Otherwise it begins with only the
        long lease.
        """
        if self._wanted < math.inf and not self._can_rely_on(self._wanted):
            self._is_supported.clear()
            try:
                async with asyncio.timeout(self._wanted / 4):
                    await self._is_supported.wait()
            except builtins.TimeoutError:  # a node that only sends would get actors for that long, and run none
                await self._ask(Tick(0, 0), timeout=self._request_timeout)  # it changes nothing, but needs an answer

    def _prepare(self, info: NodeInfo, now: float) -> Register:
        """Build the node's next `Register` entry for the log.

        If the entry asks for a shorter lease, the node limits itself to that lease at once. It cannot wait for the
        reply, because the other nodes apply the shorter lease as soon as the entry commits.
        """
        if (known := self._suspicion()) is not None:
            if known.info.status is NodeStatus.STOPPED and not self.has_lease:  # it expired before it had a lease
                self._begin_registration()
            elif known.revision > self._revision:
                self._revise()
        length = math.inf if info.status is NodeStatus.STOPPED else self._wanted
        if length < self.length or not self.has_lease:
            if not self._can_rely_on(length):
                length = self.length if self.has_lease else math.inf
            if length < self.length:
                self._supported_from = now
            self.length = length
        if length != self._proposed:
            if max(length, self._proposed) < math.inf:
                _log.info("the lease of %s follows the delays that it sees, and is now %.1f s", info.id, length)
            self._proposed = length
            self._revise()
        elif not self.has_lease:
            self._revise()  # the log may have forgotten the node, and would accept a late verdict on its last revision
        self._logged_until = min(self._logged_until, now + usable(self._logged_length, self._grace))
        register = Register(
            with_length(info, length), self.incarnation, self._revision, int(self._logged_length * 1000)
        )
        self._move_end()
        return register

    def _registered(self, asked: float) -> None:
        """Start or extend the lease after the cluster has accepted the `Register` entry that was sent at `asked`."""
        self._logged_until = asked + usable(self._logged_length, self._grace)
        is_unbroken = self._supported_from <= asked and self._supported_until > asyncio.get_running_loop().time()
        if self.length == math.inf or is_unbroken:
            self.length = self._proposed
            self.lease.end_at(min(self._logged_until, self._supported_until))
        else:
            self._renew.set()

    @property
    def _logged_length(self) -> float:
        factor = 1 if self._proposed == math.inf else _FALLBACK
        return min(self._lease_duration * factor, LONGEST_LEASE_MS / 1000)

    def _suspicion(self) -> Register | None:
        """Return the leader's log entry that marks this node's registration as suspected or expired, or None.

        Only the latest `Register` entry for this node counts.
        """
        record = None if self.info is None else self._machine.nodes.get(self.info.id)
        is_ours = record is not None and record.incarnation == self.incarnation and is_suspected(record.register)
        return record.register if record is not None and is_ours else None

    def _follow_up(self, node_id: NodeId) -> None:
        """Make this node's incarnation number larger than the number that the directory has recorded for the node.

        The number is taken from the system clock at each start. So it can be too small if the clock was set back since
        the node's last start.
        """
        if (record := self._machine.nodes.get(node_id)) is not None:
            self.incarnation = max(self.incarnation, record.incarnation + 1)

    @property
    def is_current(self) -> bool:
        """Whether the local replica has applied a `Register` entry of this node's current registration.

        If so, it has also applied all log entries from before that registration.
        """
        record = None if self.info is None else self._machine.nodes.get(self.info.id)
        return record is not None and record.incarnation == self.incarnation

    @property
    def is_known(self) -> bool:
        """Whether this node's replica of the directory has applied the latest description that the node has registered.

        This is always True for a node that never registers, or can no longer register.
        """
        if self.info is None or self.failure is not None:
            return True
        return self.is_current and self._machine.nodes[self.info.id].register.revision >= self._revision

    # ------------------------------------------------------------ the lease

    def want(self, length: float) -> None:
        """Set the length, in seconds, that this node wants for the lease that its heartbeats renew.

        With infinity, heartbeats renew no lease, and the node relies on renewals through the log.

        The node switches to a shorter lease only once a majority of the Raft voters has answered a recent heartbeat.
        A lease counts from that heartbeat, so after an old one the shorter lease could run out at once.
        """
        self._wanted = length
        is_due = length > self._proposed or (length < self._proposed and self._can_rely_on(length))
        if is_due and self.info is not None and self.info.status is not NodeStatus.STOPPED:
            self._renew.set()

    def _can_rely_on(self, length: float) -> bool:
        """Return whether the node can safely shorten the lease that its heartbeats renew to `length` seconds.

        There are two conditions:

        - A lease counts from the last heartbeat that a majority of the Raft voters has accepted. That heartbeat must be
          so recent that more than half of the new lease is left.
        - The node has told its shards (its other event loops) until when they may run actors. That time must not be
          after the end of the new lease.
        """
        now, seconds = asyncio.get_running_loop().time(), usable(length, self._grace)
        return now - self.support.since < seconds / 2 and self.promised <= now + seconds

    def take_support(self, support: Support, witness: NodeId, asked: float, answer: Answer) -> bool:
        """Record a Raft voter's answer to a heartbeat of this node, and extend the node's lease if possible.

        The lease is extended when a majority of the voters has accepted a newer heartbeat than before. Return whether
        this answer has completed such a majority.

        Args:
            support: the value of `self.support` when the heartbeat was sent. Each registration of the node has its own
                `Support`, so an answer that belongs to an earlier registration is recognized and ignored.
            witness: the voter that has answered.
            asked: the loop time at which the heartbeat was sent.
        """
        now, until = asyncio.get_running_loop().time(), self._supported_until
        if support is not self.support or not support.take(witness, asked, answer):
            return False
        if until <= now:
            self._supported_from = now
        self._is_supported.set()
        self._move_end()
        return True

    @property
    def _supported_until(self) -> float:
        return math.inf if self.length == math.inf else self.support.since + usable(self.length, self._grace)

    def _move_end(self) -> None:
        if self.lease.ends > -math.inf:  # only a registration starts a lease
            self.lease.end_at(min(self._logged_until, self._supported_until))

    def _begin_registration(self) -> None:
        self.incarnation += 1
        self.support = Support()
        self._renew.set()

    def _lease_lost(self, left: float) -> None:
        """Handle the loss of the lease: call `on_lease_lost`, which stops the actors, and prepare a new registration.

        The node registers again only when its actors have certainly stopped.

        Args:
            left: the seconds until other nodes may run the actors.
        """
        if self.info is None:
            return
        left = 0.0 if self.failure else left
        self.lease.vacant_from = max(self.lease.vacant_from, self.promised + self._grace)
        self._begin_registration()
        level = logging.ERROR if self.info.capabilities.addressable_types else logging.DEBUG
        _log.log(level, "the lease of %s is over: its actors may live elsewhere in %.1f s", self.info.id, left)
        if self.on_lease_lost is not None:
            try:
                self.on_lease_lost(left)
            except Exception:  # noqa: BLE001  (the user's callback: log it, and continue the registration)
                _log.exception("on_lease_lost failed")

    @property
    def has_lease(self) -> bool:
        """Whether this node has a valid lease now, and so may run actors."""
        return self.lease.permit() is not None

    def follow(self, change: Change) -> None:
        """React to a change of the directory, if the change may have taken actors away from this node.

        In that case, increase the counter that `LocalLease.permit` returns. Its readers then know that an actor may no
        longer belong here. If the leader has marked this node as suspected of being dead, also renew the node's
        registration at once.
        """
        match change:
            case NodeChange(node_id=node_id) if self.info is None or node_id != self.info.id:
                return
            case PlacementChange(placement=placement) if placement is not None:
                return
            case NodeFull():
                return
        self.lease.number += 1
        if self._suspicion() is not None:
            self._renew.set()
