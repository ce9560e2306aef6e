"""A node's session with etcd: it follows the keys, keeps the node a member, and assigns partitions if that is its turn.

A renewal writes nothing. It keeps the lease in etcd alive, and reads the node's key. Only that read extends the local
lease: other nodes wait a lease after they see the key vanish, which is later than any read that still found it.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import dataclasses
import logging
import math
import random
import time
from collections.abc import Callable, Sequence

from orbit_lite._base.background import gil_problem
from orbit_lite._base.backoff import Backoff
from orbit_lite.directory.documents import check_lease
from orbit_lite.directory.etcd.assignment import assign
from orbit_lite.directory.etcd.keys import OWNERS, Entry, Member, encode_owners, member_key
from orbit_lite.directory.etcd.ports import Host, Store
from orbit_lite.directory.etcd.tables import Holdings
from orbit_lite.directory.etcd.view import View
from orbit_lite.directory.lease import LocalLease
from orbit_lite.directory.replicated.registration import NodeSuperseded
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError, quote
from orbit_lite.model import NodeId, NodeInfo, NodeStatus

_log = logging.getLogger("orbit_lite.directory")

# Shares of the lease. The actors of a dead node move after TTL + 1 + _RENEWAL leases at most.
#: The time for which the store keeps a node's key after a renewal.
TTL = 1 / 2
_RENEWAL = 1 / 6
_GRACE = 1 / 10
#: Least time between two assignments, so that a wave of changes causes few.
_ASSIGNING = 1 / 30
#: Time limit of one call to etcd or to another node.
PATIENCE = 1 / 4


class Session:
    """Keeps a node registered in etcd, and keeps `view`, the node's copy of the directory's keys, up to date.

    The caller must run the methods `follow`, `stay` and `coordinate` as background tasks.

    Args:
        changed: called after each change of `view` or of this node's registration.
        lost: called when the node's lease is lost, with the seconds that are left to stop its actors.
    """

    def __init__(
        self,
        store: Store,
        host: Host,
        *,
        incarnation: int,
        lease_duration: float,
        changed: Callable[[], None],
        lost: Callable[[float], object],
    ) -> None:
        check_lease(lease_duration)
        self.store = store
        self.lease_duration = lease_duration
        self.view = View(lease_duration)
        self.lease = LocalLease(lease_duration, lease_duration * _GRACE, self._lease_lost)
        #: The current registration with its actors. Between two registrations, its id is 0.
        self.holdings = Holdings(0, self.view)
        self.leases_lost = 0
        #: The registrations that were members when this node lost its lease. One of them may have ejected this node.
        self.survivors: tuple[int, ...] = ()
        #: Why the last renewal failed; empty: it did not.
        self.problem = "this node has not registered yet"
        #: Why etcd refuses this node's assignment of partitions, for example because it is full; empty: it does not.
        self.assignment_problem = ""
        self.failure: NodeSuperseded | None = None
        #: Loop time of the last renewal; None before the first one.
        self.renewed_at: float | None = None
        self._host = host
        self._incarnation = incarnation
        self._changed = changed
        self._lost = lost
        self._backoff = Backoff(lease_duration / 500, lease_duration / 20, growth=2.0, low=0.5, high=1.0)
        self._ended = 0  # the last registration that had a key
        self._revision = 0  # the revision of the current registration's key; 0 if it has no key
        self._unconfirmed: set[bytes] = set()  # values that were sent since, and may have been written
        self._conflict_since = math.inf
        self._watching: asyncio.Timeout | None = None
        self._watch_problem = ""
        self._newer: dict[str, str] = {}  # the keys whose format is too new, and the message for each
        self._news = asyncio.Event()
        self._must_renew = asyncio.Event()
        self._must_assign = asyncio.Event()

    def pause(self, failures: int) -> float:
        """Return the seconds to wait before the next attempt, after this many failures in a row."""
        return self._backoff.after(failures, random.random())

    async def next_change(self) -> None:
        """Wait until the view of the cluster or this node's registration changes."""
        await self._news.wait()

    async def wait_for(self, condition: Callable[[], bool]) -> bool:
        """Wait briefly for `condition()` to become true, and return whether it has.

        The condition is checked again whenever this node's copy of the directory's keys changes.
        """
        if not condition():
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(self.lease_duration * PATIENCE / 2):
                    while not condition():
                        await self.next_change()
        return condition()

    def _notify(self, gone: Sequence[NodeId] = ()) -> None:
        for node_id in gone:
            self._host.forget(node_id)
        self._changed()
        if self._is_senior:
            self._must_assign.set()
        self._news.set()  # wakes those that wait now
        self._news.clear()

    # ------------------------------------------------------------ the keys

    async def follow(self) -> None:
        """Keep `view`, this node's copy of the directory's keys, up to date by watching etcd.

        Whenever the watch ends, list all keys again and start a new watch. That includes a watch that ends because etcd
        has compacted its history.
        """
        loop, failures = asyncio.get_running_loop(), 0
        while True:
            began = loop.time()
            try:
                async with contextlib.aclosing(self.store.follow()) as changes:
                    entries, revision = await anext(changes)
                    self._newer.clear()
                    async with asyncio.timeout(None) as self._watching:
                        self._took(entries, self.view.replace(entries, revision, loop.time()))
                        async for entries, _ in changes:
                            self._took(entries, self.view.apply(entries, loop.time()))
            except (OrbitError, builtins.TimeoutError) as error:
                self._watch_problem = _cause(error)
                _log.debug("= the watch on the directory has ended: %s", error)
            finally:
                self._watching = None
            failures = failures + 1 if loop.time() - began < self.lease_duration else 1
            await asyncio.sleep(self.pause(failures))

    def _took(self, entries: Sequence[Entry], gone: Sequence[NodeId]) -> None:
        for entry in entries:
            self._newer.pop(entry.key, None)
            if isinstance(entry.content, ConfigurationError):
                self._newer[entry.key] = entry.content.message
            if isinstance(entry.content, OrbitError):
                _log.warning("%s", entry.content, extra={"code": entry.content.orb_code})
        if self.holdings.life in self.view.suspects:
            self._end_registration("its key in the directory was deleted or replaced")
        self._notify(gone)

    def _list_again(self) -> None:
        watching, self._watching = self._watching, None
        if watching is not None:
            watching.reschedule(0.0)

    # ------------------------------------------------------------ this node

    def announce(self) -> None:
        """Trigger a renewal of this node's lease now. Each renewal also writes the node's description to etcd."""
        self._must_renew.set()

    async def stay(self) -> None:
        """Register the node, and keep renewing its lease. Return only when the node can never be a member again."""
        loop, failures, warned = asyncio.get_running_loop(), 0, -math.inf
        while True:
            self._must_renew.clear()
            began = loop.time()
            try:
                await self._renew()
            except NodeSuperseded as error:
                self.failure, self.problem = error, str(error)
                _log.error("%s", error, extra={"code": error.orb_code})
                return
            except OrbitError as error:
                self.problem, failures = gil_problem() or _cause(error), failures + 1
                following = loop.time() + self.pause(failures)
                self._must_renew.clear()
                if began - self._conflict_since > self.lease_duration:  # the key of a dead node has expired by now
                    self._host.refuse_to_run(error)
                    return
                if failures > 1 and not self._host.waits and began - warned > 4 * self.lease_duration:
                    warned = began
                    _log.warning("the registration in the directory failed, and is retried: %s", gil_problem() or error)
            else:
                failures = 0
                following = min(began + self.lease_duration * _RENEWAL, self.view.blind_until or math.inf)
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout_at(following):
                    await self._must_renew.wait()

    async def _renew(self) -> None:
        loop, view = asyncio.get_running_loop(), self.view
        if waits := self._host.waits:
            raise self._end_registration(waits) if self.holdings.life else ClusterError(waits)
        if not self.holdings.life:
            await self._begin_registration()
        registration = self.holdings.life
        if not await self.store.renew(registration):
            raise self._end_registration("its lease has expired, or was revoked")
        await self._await_watch()
        asked, watching, seen = loop.time(), self._watching, view.revision
        entry, revision = await self.store.read(member_key(self._host.info.id))
        if revision < seen:
            self._list_again()
            raise ClusterError(f"the directory went back from revision {seen} to {revision}: it was restored")
        await self._write(registration, entry)
        if not await self.wait_for(lambda: view.revision >= self._revision):
            self._list_again()
        if self._watching is not watching or registration != self.holdings.life:
            raise ClusterError("the watch on the directory or the lease ended during a renewal")
        if is_new := self.lease.permit() is None:
            try:
                self._check_storage()  # again: another node may have registered at the same time
            except ConfigurationError:
                await self.leave()
                raise
        self.renewed_at, self.problem, self._conflict_since = asked, "", math.inf
        self.lease.extend(asked)
        before = view.endings, view.blind_until
        if (forgotten := view.confirm(asked)) or is_new or before != (view.endings, view.blind_until):
            self._notify(forgotten)
        if view.needs_terms:
            self._must_assign.set()  # the senior member may not know the terms that etcd has lost

    async def _await_watch(self) -> None:
        if not await self.wait_for(lambda: self._watching is not None):
            raise ClusterError(f"the members cannot be read: {self._watch_problem or 'it does not answer'}")

    async def _begin_registration(self) -> None:
        await asyncio.sleep(self.lease.vacant_from - asyncio.get_running_loop().time())
        await self._await_watch()
        self._check_storage()
        self._check_address()
        self.holdings = Holdings(await self.store.grant(math.ceil(self.lease_duration * TTL)), self.view)

    def _check_storage(self) -> None:
        """Raise OrbitError if this node cannot safely be a member together with the other members.

        There are two such cases:

        - Another member keeps actors' durable state in a different store. An actor that moves would lose its state.
        - A key in etcd has a format that is too new to read. It may describe a member that this node then cannot see,
          so an actor could run both there and here.
        """
        storage = self._host.storage
        conflicts = [*self._newer.values()] + [
            f"{member.info.id} keeps the state of actors in {quote(member.storage)}, this node in {storage}: "
            f"--join that node with an empty --data-dir, name the same --state, or choose another cluster id"
            for member in (self.view.live.values() if storage else ())
            if member.storage not in ("", storage) and member.info.id != self._host.info.id
        ]
        if conflicts:
            if self.renewed_at is None:
                self._conflict_since = min(self._conflict_since, asyncio.get_running_loop().time())
            raise ConfigurationError(conflicts[0])
        self._conflict_since = math.inf

    def _check_address(self) -> None:
        """Raise ClusterError if another member has the same address as this node.

        Calls to that address could reach only one of the two. The other member may also be a dead process that ran at
        this address under another node id. In that case its key soon expires, and the check passes again.
        """
        info = self._host.info
        for member in self.view.live.values():
            if member.info.url == info.url and member.info.id != info.id:
                raise ClusterError(
                    f"{member.info.id} is a member with the same address, {info.url}. If it runs on another machine or "
                    "in another container, start all nodes with --bind 0.0.0.0, or give each its own --advertise"
                )

    async def _write(self, registration: int, entry: Entry | None) -> None:
        """Write this node's current description to its key in etcd, unless the key already holds that description.

        Args:
            entry: the node's key and its value, as just read from etcd; None if the key is absent.
        """
        if registration != self.holdings.life:
            return
        if entry is not None and entry.lease == registration and entry.value in self._unconfirmed:
            self._revision, self._unconfirmed = entry.revision, set()
        if not self._revision:
            self._succeed(entry)
        elif entry is None or (entry.lease, entry.revision) != (registration, self._revision):
            raise self._end_registration("its key in the directory was deleted or replaced")
        info = self._host.info
        if info.status is NodeStatus.STOPPED:  # only `leave` says that, when the actors have ended
            info = dataclasses.replace(info, status=NodeStatus.DRAINING)
        value = self._describe(info, registration)
        if entry is not None and self._revision and entry.value == value:
            return
        self._unconfirmed.add(value)
        written = await self.store.swap(
            member_key(info.id), 0 if entry is None else entry.revision, value, registration
        )
        if written is None:
            raise ClusterError("the key of this node changed during a renewal")
        if registration == self.holdings.life:
            self._revision, self._unconfirmed = written, set()

    def _describe(self, info: NodeInfo, registration: int) -> bytes:
        storage, longest = self._host.storage, self.view.longest_lease
        return Member(
            info, registration, self._incarnation, self.lease_duration, self._ended, storage, longest
        ).encode()

    def _succeed(self, entry: Entry | None) -> None:
        """Prepare to overwrite this node's key in etcd, which another process with the same node id may have written.

        The key holds the writer's incarnation number, which grows with each start of the node. If this process has not
        registered yet, it increases its own number above that one. If it has registered before, a higher number in the
        key means that a newer process has taken over the node id. This method then raises NodeSuperseded.
        """
        other = None if entry is None else entry.content
        if not isinstance(other, Member):
            return
        if self.renewed_at is None:
            self._incarnation = max(self._incarnation, other.incarnation + 1)  # the clock may have been set back
        elif other.incarnation > self._incarnation:
            raise NodeSuperseded(f"{other.info.id} was started again at {other.info.url}")

    def _end_registration(self, reason: str) -> ClusterError:
        self.problem = f"this node is no member any more: {reason}"
        self.lease.lose()
        self._drop_registration()
        return ClusterError(self.problem)

    def _drop_registration(self) -> None:
        if self._revision:
            self._ended = self.holdings.life
        self._revision, self._unconfirmed = 0, set()
        self.holdings = Holdings(0, self.view)
        self.lease.number += 1
        self._must_renew.set()
        self._notify()

    def _lease_lost(self, left: float) -> None:
        self.leases_lost += 1
        self.survivors = tuple(self.view.live)
        self.problem = gil_problem() or self.problem or "the directory did not confirm this node's registration in time"
        self._drop_registration()
        _log.error("the lease of %s is over, and its actors end: %s", self._host.info.id, self.problem)
        self._lost(left)

    async def leave(self) -> None:
        """Write the status STOPPED to this node's key in etcd, and then delete the key. Raises OrbitError.

        Other nodes can then take over its actors at once, instead of waiting for its lease to run out. So call this
        only after all actors have stopped.
        """
        registration = self.holdings.life
        info = dataclasses.replace(self._host.info, status=NodeStatus.STOPPED)
        goodbye, key = self._describe(info, registration), member_key(info.id)
        self.problem = "this node has left its cluster"
        self.lease.end()
        self._drop_registration()
        if registration:
            while (entry := (await self.store.read(key))[0]) is not None and entry.lease == registration:
                if await self.store.swap(key, entry.revision, goodbye, registration) is not None:
                    break  # else a write of the cancelled renewal came first
            await self.store.delete(key, registration)

    # ------------------------------------------------------------ the partitions

    @property
    def _is_senior(self) -> bool:
        return (senior := self.view.senior) is not None and senior.life == self.holdings.life

    async def coordinate(self) -> None:
        """Assign each directory partition to a node, and reassign partitions as members change, until cancelled.

        The assignment is written to etcd by compare-and-swap, so it does no harm if several nodes try at once.
        """
        view = self.view
        while True:
            await self._must_assign.wait()
            self._must_assign.clear()
            if (self._is_senior or view.needs_terms) and (owners := assign(view, time.time())) != view.owners:
                self._must_assign.set()  # until the view shows the result
                try:
                    await self.store.swap(OWNERS, view.owners_revision, encode_owners(owners))
                except OrbitError as error:
                    if error.retryable or self.assignment_problem == _cause(error):
                        _log.debug("= the partitions are assigned later: %s", error)
                    else:
                        self.assignment_problem = _cause(error)
                        _log.warning("the assignment of partitions failed, and is retried: %s", error)
                await asyncio.sleep(self.lease_duration * _ASSIGNING)
            else:
                self.assignment_problem = ""


def _cause(error: Exception) -> str:
    """Return an error's message without its ending "; next attempt …", which differs for each retry.

    The message becomes the reason why the node is not ready, and each change of that reason is logged. With the
    ending, every retry would be logged.
    """
    return (error.message if isinstance(error, OrbitError) else str(error)).partition("; next attempt")[0]
