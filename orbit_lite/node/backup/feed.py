"""The gRPC service `orbit.lite.LogFeed`, by which a running node sends its log entries to continuous backups."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from orbit_lite.errors import quote
from orbit_lite.model import NodeId
from orbit_lite.raft import RaftConsensus
from orbit_lite.raft.driver import unix_ms
from orbit_lite.rpc import FailedPrecondition, Unavailable
from orbit_lite.services.callers import refuse_remote
from orbit_lite.storage.rows import _dump_entries
from orbit_lite.telemetry.metrics import Sample
from orbit_proto.orbit import lite

#: Limits of one response. The event loop packs it without a pause.
_BATCH_BYTES: Final = 2 << 20
_BATCH_ENTRIES: Final = 4096
#: The log is in memory, so it keeps entries for a backup only for these seconds after its last call, and these bytes.
_KEPT_SECONDS: Final = 300.0
_KEPT_BYTES: Final = 64 << 20
#: Most backups that a member remembers.
_BACKUPS: Final = 16


class _Backup(NamedTuple):
    """What this node knows about one continuous backup that polls it for log entries.

    Attributes:
        after: The index of the last entry that the backup has.
        heard: The monotonic time of the backup's last poll.
        complete: The latest Unix time to which the cluster can be restored from the backup.
    """

    after: int
    heard: float
    complete: float


@dataclass(eq=False, repr=False)
class LogFeedService(lite.LogFeedBase):
    """The gRPC service from which continuous backups fetch the committed entries of the Raft log.

    The entries are served from memory, so a backup causes no disk reads.

    Args:
        allow_remote: Whether callers on other hosts may read the log, as for `RaftAdminService`.
        addresses: Returns the nodes' addresses. They are used for members that have no address in Raft's configuration.
        authority: Returns the digest of the cluster's newest CA.
        has_records: False if the state of actors is in PostgreSQL, and so is not in the log.
    """

    consensus: RaftConsensus
    allow_remote: bool
    addresses: Callable[[], Mapping[NodeId, str]]
    authority: Callable[[], str]
    has_records: bool

    def __post_init__(self) -> None:
        self._backups: dict[str, _Backup] = {}

    def samples(self) -> Iterator[Sample]:
        """Yield a metric for each continuous backup: the latest time to which it can restore the cluster.

        Only backups that have polled this node since its start are included.
        """
        for name, backup in self._backups.items():
            yield Sample("orbit_backup_complete_timestamp_seconds", backup.complete, {"folder": name})

    async def read_log(self, read_log_request: lite.ReadLogRequest) -> lite.ReadLogResponse:
        request, consensus = read_log_request, self.consensus
        refuse_remote("copy what it stores", allow=self.allow_remote)
        if not self.has_records:
            raise FailedPrecondition(
                "the state of actors is in PostgreSQL, not in the log: use that database's point-in-time recovery"
            )
        if not consensus.is_running or not consensus.get_cluster_nodes():
            raise Unavailable(f"{consensus.node_id} takes no part in consensus now")
        cluster = f"{consensus.cluster_id}/{consensus.founding}"
        if request.cluster not in ("", cluster):
            raise FailedPrecondition(
                f"{quote(request.backup)} has the backup of cluster {quote(request.cluster)}, and {consensus.node_id} "
                f"belongs to {cluster}: give each cluster, also a restored one, its own folder"
            )
        if request.after is not None:
            self._note(request, request.after)
        if request.wants_entries:
            await consensus.read()  # a member that is cut off must not say that nothing has happened
        addresses = self.addresses()
        response = lite.ReadLogResponse(
            cluster=cluster,
            node_id=str(consensus.node_id),
            members={
                str(one): consensus.get_address(one) or addresses.get(one, "") for one in consensus.get_cluster_nodes()
            },
            now_ms=unix_ms(),
            authority=self.authority(),
            oldest=consensus.core.first_index,
        )
        after = consensus.applied_index if request.after is None else request.after
        if request.wants_entries and response.oldest <= after + 1:
            self._add_entries(request, after, response)
        return response

    def _add_entries(self, request: lite.ReadLogRequest, after: int, response: lite.ReadLogResponse) -> None:
        log, applied = self.consensus.core.log, self.consensus.applied_index
        term, timestamp_ms = self._stamp(after)
        is_other_time = (
            0 not in (timestamp_ms, request.after_timestamp_ms) and timestamp_ms != request.after_timestamp_ms
        )
        if after > applied or request.after_term not in (0, term) or is_other_time:
            raise FailedPrecondition(
                f"{quote(request.backup)} has an entry {after} that the cluster does not have, so the cluster runs on "
                "older copies of its disks: keep that folder, and follow into a new one"
            )
        entries = log.batch(after + 1, max_bytes=_BATCH_BYTES, max_entries=_BATCH_ENTRIES)[: applied - after]
        response.entries, response.count, response.last = _dump_entries(entries), len(entries), after + len(entries)
        response.last_term, response.last_timestamp_ms = self._stamp(response.last)
        response.is_complete = response.last == applied

    def _stamp(self, index: int) -> tuple[int, int]:
        """Return the term and the time of a log entry. Each is 0 if the log no longer has it."""
        log = self.consensus.core.log
        is_there = log.first_index <= index <= log.last_index
        return log.term(index) or 0, log.slice(index, index)[0].timestamp_ms if is_there else 0

    def _note(self, request: lite.ReadLogRequest, after: int) -> None:
        name = quote(request.backup)
        self._backups.pop(name, None)
        self._backups[name] = _Backup(after, time.monotonic(), time.time() - request.behind_ms / 1000)
        if len(self._backups) > _BACKUPS:
            del self._backups[next(iter(self._backups))]
        self.consensus.core.needed_by_backups = self._needed

    def _needed(self) -> Iterator[int]:
        """Yield, for each continuous backup, the index of the next log entry that it needs.

        The log keeps its entries from that index on. A backup is left out if it has not called for too long, if it is
        too many bytes behind, or if the log no longer has the entry.
        """
        log = self.consensus.core.log
        for after, heard, _ in self._backups.values():
            is_in_reach = log.base_index <= after <= log.last_index and log.wire_bytes_behind(after) <= _KEPT_BYTES
            if is_in_reach and time.monotonic() - heard <= _KEPT_SECONDS:
                yield after + 1
