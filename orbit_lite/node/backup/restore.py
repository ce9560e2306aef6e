"""Makes the data directory of a new cluster's first node, from a backup or from the store of a surviving node.

The old log gets further entries that end the old cluster's leases, node certificates and invitations. So the ordinary
rules of leases and certificates apply them, on every later member too. What does not fit into the log is in `Origin`.

A cluster with its own CA keeps its id: node certificates name the cluster's founding, so old nodes are refused. Any
other cluster needs a new id to refuse them. So does a cluster with several founders, who cannot draw a random founding.

Files that root restores belong to the owner of the data directory, or of its parent if the directory is new.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO
from uuid import uuid4

from orbit_lite._base.files import as_io_error
from orbit_lite.actors.model.limits import check_cluster_id
from orbit_lite.actors.store.data_dir import CLUSTER_FILE, NAME_FILE, KeptName, keep_name
from orbit_lite.actors.store.machine import ACTORS, RecordsMachine
from orbit_lite.actors.store.sqlite.opening import UNFINISHED, discard_unfinished
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Identity, LiteCommand, NodeId
from orbit_lite.node.backup.keys import Keys, KeySources, with_keys
from orbit_lite.node.backup.machine import RESTORES, restored
from orbit_lite.node.backup.moments import Moment
from orbit_lite.node.backup.passage import read_pipe
from orbit_lite.node.backup.past import Past, find_store, whole_store
from orbit_lite.node.security.origin import ORIGIN_FILE, Origin
from orbit_lite.node.security.record import MACHINE as CERTIFICATES
from orbit_lite.node.security.record import SecurityRecord, _Bar, _BarName, _Refound, encode
from orbit_lite.raft import Configuration, Member
from orbit_lite.raft.core.configurations import founding_id
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import AUTHORITY_FILE
from orbit_lite.storage import RecoveryReport, describe
from orbit_lite.storage.backup import IN_DATABASE, Backup, BackupReport, Progress
from orbit_lite.storage.database import exists
from orbit_lite.storage.files import as_store_failure
from orbit_lite.storage.recovery import recover_store


@dataclass(frozen=True, slots=True)
class Beginning:
    """The initial settings of a new cluster that is restored from a backup, or recovered from one surviving node.

    Attributes:
        commands: The new cluster's first log entries.
        has_authority: Whether the old cluster had its own CA.
        has_keys: Whether the new cluster begins with the private key of a CA.
        has_other_keys: Whether that key belongs to a CA that the restored log does not mention.
        is_paused: Whether scheduled calls and workflow runs are paused at the start.
        revoked: The names of the clients and operators that have a revoked certificate.
        is_of_nodes: Whether the log has entries of an `OrbitNode`.
    """

    configuration: Configuration
    commands: tuple[LiteCommand, ...]
    origin: Origin
    has_authority: bool
    has_keys: bool
    has_other_keys: bool
    is_paused: bool
    revoked: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    is_of_nodes: bool = True


class Destination:
    """The data directory that a restore fills. As a context manager, it removes the files of a restore that has failed.

    The actors' records are written directly to the file that the node will use, so its first start need not copy them.
    The Raft store is created last, and marks the restore as complete: without it, the other files are only leftovers.

    The constructor raises ConfigurationError if the directory already has a Raft store.
    """

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.store = find_store(data_dir)
        self.store_id = uuid4().bytes
        if exists(self.store):
            raise ConfigurationError(
                f"{self.store}: there is a store already, which nothing may replace: name another folder"
            )
        self._records = data_dir / ACTORS
        self._has_records = False
        files = (data_dir / name for name in (ORIGIN_FILE, NAME_FILE, AUTHORITY_FILE))
        self._new_files = [file for file in files if not file.exists()]
        self._new_folders = [folder for folder in (self._records, self.store, data_dir) if not folder.exists()]

    def __enter__(self) -> Destination:
        with as_io_error(self._records):
            discard_unfinished(self._records)
        return self

    def __exit__(self, *_: object) -> None:
        if exists(self.store):
            _remove([self._records / UNFINISHED], ())
            return
        with suppress(OSError):  # the first error is the one to report
            discard_unfinished(self._records)
        made = [folder for folder in (self._records, self.store) if folder in self._new_folders]
        _remove([*self._new_files, *(file for folder in made for file in folder.glob("*"))], self._new_folders)

    def take_records(self, index: int, pieces: Iterator[bytes]) -> None:
        """Write the file of the actors' records into the data directory. Raises OrbitError.

        `pieces` yields the file's content, which reflects the log up to the entry `index`.

        If the backup comes from a pipe, this method is called twice: while the pipe is read, and during the restore
        itself. The second call only reads `pieces` to the end, and writes nothing.
        """
        if self._has_records:
            for _ in pieces:
                pass
            return
        owner = self.store_id.hex()
        with as_store_failure(self.data_dir), closing(RecordsMachine(self._records, owner=owner)) as machine:
            (self._records / UNFINISHED).touch()
            machine.restore_pieces(index, pieces)
        self._has_records = True


def open_pipe(
    pipe: IO[bytes], spool: Path, destination_of: Callable[[BackupReport], Destination], progress: Progress
) -> Backup:
    """Read a backup from a pipe, and open it for `restore`.

    The actors' records are written straight into the data directory that `destination_of` returns. The rest of the
    backup is copied to the file `spool`.
    """

    def divert(report: BackupReport, past: Past, name: str, pieces: Iterator[bytes]) -> bool:
        if name != ACTORS or not past.is_of_nodes:
            return False
        destination_of(report).take_records(report.machines[name], pieces)
        return True

    return read_pipe(pipe, spool, divert, progress)


def restore(
    moment: Moment,
    sources: KeySources,
    destination: Destination,
    node_id: NodeId,
    *,
    cluster_id: str | None = None,
    others: Collection[NodeId] = (),
    is_paused: bool = False,
) -> Beginning:
    """Fill a data directory from a backup, for the first node of a new cluster.

    An operator may restore a continuous backup to a time before its end. Even then, the new cluster gets the newest CA
    keys and certificate revocations that the backup has.

    Raises ConfigurationError, IoError, and the errors of `import_snapshot`.

    Args:
        others: The ids of the other nodes that are members of the new cluster from its start.
    """
    backup, (newer, certificates) = moment.backup, moment.newest()
    keys, later = sources.find(backup, newer)
    since = (
        "the end of the backup" if newer else "the newest source of keys" if later else f"the backup ({moment.text})"
    )
    past = Past.of_backup(backup)
    beginning = _plan(
        past,
        backup.report.configuration,
        {node_id, *others},
        cluster_id,
        suffix=backup.digest[:6] if others else secrets.token_hex(3),
        keys=keys,
        later=later + certificates,
        is_paused=is_paused,
    )
    data_dir = destination.data_dir
    if keys is not None and (data_dir / AUTHORITY_FILE).exists() and not _was_killed(data_dir, keys):
        raise ConfigurationError(f"{data_dir} has keys already, which nothing may replace: name another folder")
    beginning.origin.write(data_dir)
    keep_name(data_dir, KeptName(node_id, is_member=True))
    if keys is not None:
        keys.authority.write(data_dir / AUTHORITY_FILE)
    takers = {ACTORS: destination.take_records} if past.is_of_nodes else {}
    backup.create_store(destination.store, beginning.configuration, beginning.commands, takers, destination.store_id)
    warnings = *moment.warnings, *_about_state(backup.report, beginning), *_about_certificates(beginning, since)
    return replace(beginning, warnings=warnings)


def _was_killed(data_dir: Path, keys: Keys) -> bool:
    """Return whether the CA key in a data folder was left there by an earlier restore that was killed.

    That is assumed if it equals the key in `keys`, and no node has used it. A node that had used the key would have
    written a cluster file into the folder.
    """
    return not (data_dir / CLUSTER_FILE).exists() and Authority.read(data_dir / AUTHORITY_FILE) == keys.authority


def _remove(files: Iterable[Path], folders: Iterable[Path]) -> None:
    for remove in (*(file.unlink for file in files), *(folder.rmdir for folder in folders)):
        with suppress(OSError):  # the first error is the one to report
            remove()


def recover(
    data_dir: Path,
    node_id: NodeId,
    *,
    cluster_id: str | None,
    is_paused: bool,
    confirm: Callable[[RecoveryReport], bool],
) -> tuple[RecoveryReport, Beginning]:
    """Turn the data directory of a surviving node into that of a new cluster, whose only member is this node.

    `confirm` is first called with the report of a dry run. If it returns False, nothing is changed. This raises the
    same errors as `recover_unsafe`.
    """
    store = whole_store(data_dir)
    found = describe(store)
    former = found.configuration
    if former is not None and former.member(node_id) is None:
        members = ", ".join(str(member.node_id) for member in former.members)
        raise ConfigurationError(f"{node_id} is no member of the store's cluster: {members}")
    beginning = _plan(
        Past.of_node(data_dir),
        former,
        {node_id},
        cluster_id,
        suffix=found.store_id[:6],  # two nodes recovered from one cluster must not treat each other as peers
        keys=Keys.of_node(data_dir / CLUSTER_FILE),
        later=(),
        is_paused=is_paused,
    )
    report = recover_store(store, beginning.configuration, beginning.commands, dry_run=True)
    if confirm(report):
        report = recover_store(store, beginning.configuration, beginning.commands, dry_run=False)
        if store != data_dir:
            beginning.origin.write(data_dir)
    return report, replace(beginning, warnings=tuple(_about_certificates(beginning, "the last entry of this store")))


def _plan(
    past: Past,
    former: Configuration | None,
    founders: Collection[NodeId],
    cluster_id: str | None,
    *,
    suffix: str,
    keys: Keys | None,
    later: Sequence[SecurityRecord],
    is_paused: bool,
) -> Beginning:
    """Decide the id, membership, first log entries and trusted CAs of the cluster that a restore or recovery creates.

    Args:
        past: The old cluster's certificates and earlier restores, as of the state that is restored.
        suffix: Is appended to the old cluster's id if the new cluster needs another id.
        later: Further records of the old cluster's CAs and certificates, such as from a newer backup. Their
            revocations and newer CAs are carried over to the new cluster.
    """
    record, former_id = past.certificates, "default" if former is None else former.cluster_id
    may_keep_id = bool(record.newest) and len(founders) == 1
    if cluster_id is None:
        cluster_id = former_id if may_keep_id else f"{former_id}-{suffix}"
    elif former is not None and cluster_id == former_id and not may_keep_id:
        raise ConfigurationError(
            f"cluster id {cluster_id!r}: it must be a new one, to keep out the nodes of the old cluster: choose a new "
            "one"
        )
    check_cluster_id(cluster_id)
    is_paused = past.is_of_nodes and (is_paused or past.restores.is_paused)
    commands = [(RESTORES, restored(former_id, is_paused=is_paused))] if past.is_of_nodes else []
    records = [one for one in (record, *later) if one.newest]
    revoked = {
        serial: issued
        for one in records
        for serial, issued in one.issued.items()
        if issued.is_revoked and Identity.parse(issued.uri).node_id is None
    }
    if records:
        commands.append((CERTIFICATES, encode(_Refound())))
        commands += [
            (CERTIFICATES, encode(_Bar(serial, issued.uri, issued.expires, issued.authority)))
            for serial, issued in revoked.items()
            if not record.is_revoked(serial)
        ]
        barred = {name for one in later for name in one._barred or ()} - set(record._barred or ())
        commands += [(CERTIFICATES, encode(_BarName(name))) for name in sorted(barred)]
    # Founders whose logs differ must not take each other for peers.
    agreed = hashlib.sha256(repr(commands).encode()).hexdigest()
    founding = founding_id(f"{cluster_id} {agreed}", founders, secrets.token_hex(16))
    origin = Origin(
        cluster_id=cluster_id,
        founding=founding,
        former_ids=(*past.restores.former_ids, former_id),
    )
    if records:
        origin = _with_authorities(origin, records)
    return Beginning(
        Configuration(cluster_id, tuple(map(Member, founders)), founding),
        tuple(LiteCommand(machine, "", 0, data) for machine, data in commands),
        origin if keys is None else with_keys(origin, keys),
        has_authority=bool(records),
        has_keys=keys is not None,
        has_other_keys=keys is not None and keys.authority.digest not in record.authorities,
        is_paused=is_paused,
        revoked=tuple(sorted({Identity.parse(issued.uri).name for issued in revoked.values()})),
        is_of_nodes=past.is_of_nodes,
    )


def check_keys(past: Past, keys: Keys) -> None:
    """Raise ConfigurationError if `keys` belong to a CA that the backed-up cluster does not trust.

    A restore makes the same check, so this shows in advance whether the keys can be used with the backup.
    """
    if past.certificates.newest:
        with_keys(_with_authorities(Origin(cluster_id="", founding=""), [past.certificates]), keys)


def _with_authorities(origin: Origin, records: Sequence[SecurityRecord]) -> Origin:
    """Return a copy of `origin` whose trusted CAs are taken from the newest of `records`.

    Each record has the cluster's CAs and certificates at one time. The newest record is taken to be the one that has
    seen the most rotations of the CA.
    """
    known = {digest for one in records for digest in (*one.authorities, *(it.authority for it in one.issued.values()))}

    def age(record: SecurityRecord) -> tuple[int, int, int]:
        seen = {*record.authorities, *(issued.authority for issued in record.issued.values())}
        return record.authorities[record.newest].expires, len(seen), -len(record.authorities)

    latest = max(records, key=age)
    return replace(
        origin,
        realm=latest._realm,
        roots=latest.roots,
        expires=latest.authorities[latest.newest].expires,
        withdrawn=tuple(sorted(known - latest.authorities.keys())),
    )


def _about_state(report: BackupReport, beginning: Beginning) -> Iterator[str]:
    if report.is_in_database is None:
        yield "an earlier release took this backup: if the cluster ran with --state, it lacks the actors' state"
    if not report.is_in_database:
        return
    from orbit_lite.actors.store.postgres.schema import schema_of  # noqa: PLC0415  # optional

    yield f"{IN_DATABASE}. Stop all old nodes, since the database does not refuse them"
    if (first := beginning.origin.former_ids[0]) != beginning.configuration.cluster_id:
        yield f"the cluster has a new id: unless --state names a schema, add ?schema={schema_of(first)} to it"


def _about_certificates(beginning: Beginning, since: str) -> Iterator[str]:
    """Yield warnings about the old cluster's keys, revocations and CA rotations that the restored cluster lacks.

    Args:
        since: Words for the time after which revocations and rotations are lost, such as "the end of the backup".
    """
    if beginning.has_keys:
        yield (
            f"revocations and rotations of the CA after {since} are lost: repeat each `orbit-lite cert revoke` and "
            "`cert rotate-ca`"
        )
    elif beginning.has_authority:
        yield (
            "there are no keys, so the node makes a new CA: each client and operator then needs a new cluster file "
            "from `orbit-lite cert export`. To keep the old files valid, first copy cluster.pem and authority.pem of "
            "an old voter into the data directory, and afterwards repeat each later `orbit-lite cert revoke`"
        )
