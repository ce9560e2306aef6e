"""An etcd in memory, with as much of its behaviour as the directory relies on: revisions, leases and watches."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from orbit_lite.directory.etcd.keys import Entry
from orbit_lite.testing.simulation.kernel.network import Schedule

#: Takes changes; None: the stream has broken.
Watcher: TypeAlias = Callable[[Sequence[Entry] | None], None]


class Backup(NamedTuple):
    revision: int
    entries: dict[str, Entry]
    ttls: dict[int, int]


class MemoryEtcd:
    """A simulated etcd server that keeps its keys in memory. The directory's interface `Store` describes its calls.

    Args:
        batching: the seconds for which the server collects changes before it sends them to its watchers.
    """

    def __init__(self, after: Schedule, *, batching: float = 0.0) -> None:
        self.is_up = True
        self.revision = 1
        self.entries: dict[str, Entry] = {}
        self.watchers: dict[Watcher, None] = {}
        self.writes = 0
        #: Keys that were sent to nodes, in listings and as changes.
        self.sent = 0
        self._after = after
        self._batching = batching
        self._ttls: dict[int, int] = {}
        self._renewals: dict[int, int] = {}
        self._numbers = itertools.count(1)
        self._unsent: list[Entry] = []

    def follow(self, watcher: Watcher) -> tuple[Sequence[Entry], int]:
        """Subscribe `watcher` to changes, and return all current entries and the current revision.

        The watcher gets every later change. It may also get some changes that the returned entries already include.
        """
        self.watchers[watcher] = None
        self.sent += len(self.entries)
        return [self.entries[key] for key in sorted(self.entries)], self.revision

    def read(self, key: str) -> tuple[Entry | None, int]:
        return self.entries.get(key), self.revision

    def newest(self, known: int) -> int:
        return max([known, *(entry.revision for entry in self.entries.values())])

    def swap(self, key: str, revision: int, value: bytes, lease: int) -> int | None:
        present = self.entries[key].revision if key in self.entries else 0
        return self.put(key, value, lease) if present == revision and (not lease or lease in self._ttls) else None

    def delete(self, key: str, lease: int) -> None:
        if key in self.entries and self.entries[key].lease == lease:
            self.put(key, None)

    def put(self, key: str, value: bytes | None, lease: int = 0) -> int:
        """Set `key` to `value`, or delete the key if `value` is None. Return the server's new revision."""
        self.revision += 1
        self.writes += 1
        entry = self.entries[key] = Entry(key, value, self.revision, lease)
        if value is None:
            del self.entries[key]
        if not self._unsent:
            self._after(self._batching, self._send)
        self._unsent.append(entry)
        return self.revision

    def _send(self) -> None:
        changes, self._unsent = self._unsent, []
        self.sent += len(changes) * len(self.watchers)
        for watcher in list(self.watchers):
            watcher(changes)

    def grant(self, seconds: int) -> int:
        self._ttls[lease := next(self._numbers)] = seconds
        self.renew(lease)
        return lease

    def renew(self, lease: int) -> bool:
        if lease in self._ttls:
            renewal = self._renewals[lease] = next(self._numbers)
            self._after(self._ttls[lease], self._expire, lease, renewal)
        return lease in self._ttls

    def _expire(self, lease: int, renewal: int) -> None:
        if self.is_up and self._renewals.get(lease) == renewal:
            self.revoke(lease)

    def revoke(self, lease: int) -> None:
        if self._ttls.pop(lease, None) is not None:
            for key in [entry.key for entry in self.entries.values() if entry.lease == lease]:
                self.put(key, None)

    def break_watches(self) -> None:
        """End all watch streams, as etcd ends the watches that lag behind a compaction."""
        watchers, self.watchers, self._unsent = self.watchers, {}, []
        for watcher in watchers:
            watcher(None)

    def stop(self) -> None:
        self.is_up = False
        self.break_watches()

    def start(self) -> None:
        """Restart the stopped server. Each lease's time to live starts again from its full length, as in etcd."""
        self.is_up = True
        for lease in self._ttls:
            self.renew(lease)

    def backup(self) -> Backup:
        return Backup(self.revision, dict(self.entries), dict(self._ttls))

    def restore(self, backup: Backup) -> None:
        """Stop the server, and replace its keys, leases and revision with those of `backup`."""
        self.stop()
        self.revision, self.entries, self._ttls = backup.revision, dict(backup.entries), dict(backup.ttls)
