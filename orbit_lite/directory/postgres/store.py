"""Keeps the directory's keys in PostgreSQL, behind the same `Store` protocol that etcd has."""

from __future__ import annotations

import asyncio
import builtins
import math
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.directory.etcd.keys import Entry
from orbit_lite.directory.etcd.session import PATIENCE, TTL
from orbit_lite.directory.postgres.expiry import Expiry
from orbit_lite.directory.postgres.mirror import Change, Mirror, Position
from orbit_lite.directory.postgres.tables import Tables
from orbit_lite.errors import ClusterError, Executed, StateUnavailable, Status

#: Share of the lease between two polls. Each renewal polls, too, and comes sooner: an idle member needs no other poll.
_IDLE_POLL = 1 / 5
#: Share of the lease between two polls after a change, since one change usually leads to others.
_BUSY_POLL = 1 / 40
#: Share of the lease for which polls stay that frequent.
_BUSY_PERIOD = 1 / 2
#: Seconds that a call may take at least, whatever the lease. A new connection needs several round trips.
_MIN_TIMEOUT = 1.0
#: The log is compacted at each revision that is a multiple of this.
_COMPACT_EVERY = 100


class PostgresKeys:
    """A `Store` that keeps the directory's keys and leases in PostgreSQL.

    Only one call of the method `follow` may run at a time. Call `close` at the end.

    Args:
        address: the database.
        cluster_id: the cluster whose keys these are.
        lease_duration: the length of the node's lease, in seconds. All intervals and time limits are derived from it.
        sharing: another `PostgresKeys`, which runs in another thread. If it is passed, the new object uses its database
            connection instead of opening one, and only `sharing` has to be closed.
    """

    def __init__(
        self, address: Address, cluster_id: str, lease_duration: float, sharing: PostgresKeys | None = None
    ) -> None:
        self._address = address
        self._lease_duration = lease_duration
        self._timeout = max(lease_duration * PATIENCE, _MIN_TIMEOUT)
        self._tables: Tables = Tables(address, cluster_id, self._timeout) if sharing is None else sharing._tables
        self._expiry = Expiry(max_gap=lease_duration * PATIENCE, grace=lease_duration * TTL)
        self._lock = asyncio.Lock()
        #: None before the first listing, and once the copy may have missed changes.
        self._mirror: Mirror | None = None
        #: The changes that `follow` has not yielded yet; None while it does not run.
        self._unread: list[Entry] | None = None
        self._has_news = asyncio.Event()
        self._polled_at = -math.inf
        self._changed_at = -math.inf

    def close(self) -> None:
        """Close the connection."""
        self._tables.close()

    # ------------------------------------------------------------ Store

    async def follow(self) -> AsyncGenerator[tuple[Sequence[Entry], int], None]:
        """Yield all keys, then each batch of changes, each time with the revision that results.

        Between its polls, this also deletes the leases that have run out.
        """
        async with self._call():
            mirror = await self._list()
            unread = self._unread = []
        try:
            yield list(mirror.entries.values()), mirror.position.revision
            while True:
                await self._wait_for_news()
                if self._mirror is not mirror:
                    raise self._history_lost()
                if unread:
                    changes = unread.copy()
                    unread.clear()
                    yield changes, changes[-1].revision
        finally:
            self._unread = None

    async def read(self, key: str) -> tuple[Entry | None, int]:
        """Return a key's entry (None if the key is absent), and the store's current revision."""
        async with self._call():
            mirror = await self._poll()
            return mirror.entries.get(key), mirror.position.revision

    async def newest(self, known: int) -> int:
        """Return the highest revision of all keys, or `known` if none is higher."""
        async with self._call():
            mirror = await self._poll()
            return max([known, *(entry.revision for entry in mirror.entries.values())])

    async def swap(self, key: str, revision: int, value: bytes, lease: int = 0) -> int | None:
        """Write a key if it still has this revision (0 for an absent key). Return its new revision, or None if not."""
        async with self._call():
            while True:
                mirror = await self._poll()
                entry = mirror.entries.get(key)
                present_revision = 0 if entry is None else entry.revision
                if present_revision != revision:
                    return None
                if await self._append(mirror, key, value, lease):
                    return mirror.position.revision

    async def grant(self, seconds: int) -> int:
        """Create a lease that lasts `seconds`, and return its id.

        The id is a random number. A counter could repeat an id, because a database failover may set it back.
        """
        lease = _random_id()
        async with self._call():
            await self._tables.grant(lease, seconds)
        return lease

    async def renew(self, lease: int) -> bool:
        """Renew a lease. Return False if the database no longer has it."""
        async with self._call():
            return await self._tables.renew(lease)

    async def delete(self, key: str, lease: int) -> None:
        """Delete a key if it is still attached to this lease."""
        async with self._call():
            while True:
                mirror = await self._poll()
                entry = mirror.entries.get(key)
                if entry is None or entry.lease != lease:
                    return
                if await self._append(mirror, key, None):
                    return

    # ------------------------------------------------------------ the copy of the keys

    @asynccontextmanager
    async def _call(self) -> AsyncIterator[None]:
        """Lock the connection and the in-memory copy of the keys for an `async with` block, with a time limit."""
        try:
            async with asyncio.timeout(self._timeout), self._lock:
                yield
        except builtins.TimeoutError:
            problem = f"the database at {self._address} did not answer within {self._timeout:g} s"
            raise StateUnavailable(problem, executed=Executed.MAYBE) from None

    async def _list(self) -> Mirror:
        listing = await self._tables.listing()
        self._mirror = Mirror(listing, self._tables.server)
        return self._mirror

    async def _poll(self) -> Mirror:
        """Read the log's new rows into the in-memory copy of the keys, and return that copy."""
        mirror = self._mirror
        if mirror is not None:
            poll = await self._tables.poll(mirror.position.revision)
            self._polled_at = _now()
            self._expiry.note(poll.overdue, poll.clock, self._polled_at)
            changes = mirror.news_in(poll.rows, self._tables.server)
            if changes is not None:
                self._take(mirror, changes)
                return mirror
            self._mirror = None
            self._has_news.set()
        if self._unread is not None:
            # The session takes a read as proof that its stream still shows the truth. So no read succeeds until the
            # stream has ended.
            raise self._history_lost()
        return await self._list()

    def _take(self, mirror: Mirror, changes: Sequence[Change]) -> None:
        entries = [mirror.apply(change) for change in changes]
        if entries:
            self._changed_at = _now()
        if self._unread is not None:
            self._unread += entries
        if entries or self._expiry.expired(_now()):
            self._has_news.set()

    async def _append(self, mirror: Mirror, key: str, value: bytes | None, lease: int = 0) -> bool:
        """Append a key's new value to the change log in the database. A value of None deletes the key.

        Return whether the row was appended. It is not if another node has written since this node's last poll.
        """
        position = Position(mirror.position.revision + 1, _random_id())
        change = Change(position, key, value, lease)
        if position.revision % _COMPACT_EVERY == 0:
            await self._tables.compact()
        if not await self._tables.append(change, mirror.position):
            return False
        self._take(mirror, [change])
        return True

    def _history_lost(self) -> ClusterError:
        problem = f"the database at {self._address} may have lost changes, as after a restart: the keys are read again"
        return ClusterError(problem, code=Status.UNAVAILABLE)

    # ------------------------------------------------------------ the work of `follow`

    async def _wait_for_news(self) -> None:
        """Wait until another operation has found changed keys, or until the next poll of the database is due.

        If a poll is due, make it.
        """
        with suppress(builtins.TimeoutError):
            async with asyncio.timeout_at(self._next_poll):
                await self._has_news.wait()
        self._has_news.clear()
        if self._unread:
            return
        if self._next_poll <= _now() or self._expiry.expired(_now()):
            async with self._call():
                await self._end_expired_lease(await self._poll())

    @property
    def _next_poll(self) -> float:
        is_busy = self._polled_at - self._changed_at < self._lease_duration * _BUSY_PERIOD
        return self._polled_at + self._lease_duration * (_BUSY_POLL if is_busy else _IDLE_POLL)

    async def _end_expired_lease(self, mirror: Mirror) -> None:
        """Delete the keys of one expired lease, and then the lease itself.

        Several nodes may try this at the same time. Only one of them succeeds, and the others give up.
        """
        expired = self._expiry.expired(_now())
        if not expired:
            return
        lease = expired[0]
        for key in [entry.key for entry in mirror.entries.values() if entry.lease == lease]:
            if not await self._append(mirror, key, None):
                return
        await self._tables.drop_lease(lease, mirror.position)


def _random_id() -> int:
    """Return a positive number that fits a BIGINT."""
    return 1 + secrets.randbits(62)


def _now() -> float:
    return asyncio.get_running_loop().time()
