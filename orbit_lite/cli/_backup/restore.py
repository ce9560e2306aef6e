"""Restores a backup with its keys, and tells the operator what is left to do."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite._text import decode, trim
from orbit_lite.cli._meter import Meter
from orbit_lite.cli.options import ended_by_sigterm
from orbit_lite.cli.output import is_terminal, moment, print_json, print_pairs
from orbit_lite.errors import ConfigurationError, IoError
from orbit_lite.model import Identity, Json, NodeId

if TYPE_CHECKING:
    from orbit_lite._backup.file import Backup
    from orbit_lite._backup.keys import Keys
    from orbit_lite._backup.restore import Beginning
    from orbit_lite.cli._backup.moments import Moment
    from orbit_lite.raft import Configuration, Member
    from orbit_lite.security import SecurityRecord
    from orbit_lite.storage import BackupReport

__all__ = [
    "IN_DATABASE",
    "NoPassphrase",
    "Wishes",
    "find_keys",
    "members_document",
    "names",
    "print_next",
    "read_passphrase",
    "restore_file",
    "time_of",
    "warn",
    "warnings_about",
]

IN_DATABASE = (
    "states, rows, scheduled calls and runs are in PostgreSQL, and NOT in this backup: they need a backup of the "
    "database"
)


class NoPassphrase(ConfigurationError):
    """The keys have a passphrase, and the command was given none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wishes:
    """The options of `restore`."""

    data_dir: Path | None = None
    node_id: str | None = None
    seed_nodes: str | None = None
    cluster_id: str | None = None
    keys: Path | None = None
    without_keys: bool = False
    passphrase_file: Path | None = None
    paused: bool = False


@ended_by_sigterm()
def restore_file(file: Path, wishes: Wishes, *, at: Moment | None = None, as_json: bool) -> None:
    """Create a data directory from a backup, and print the result. Raises OrbitError.

    at: the moment to restore, whose base is `file`. The newest keys and revocations of its archive count.
    """
    from orbit_lite._backup.file import Backup
    from orbit_lite._backup.restore import restore
    from orbit_lite.node import NodeConfig, load_config
    from orbit_lite.node.settings.naming import identified
    from orbit_lite.node.settings.node_config import raft_directory
    from orbit_lite.node.settings.values import derived_seed_id

    said = {name: getattr(wishes, name) for name in ("data_dir", "node_id", "seed_nodes", "cluster_id")}
    config = load_config(environ={}, overrides=said, search=()).config
    for seed, url in config.seed_nodes.items():
        if seed == derived_seed_id(url):
            raise ConfigurationError(
                f"option: cluster.seed_nodes = {url!r}: expected ID@URL, since the founders are known by their ids"
            )
    with Meter(as_json=as_json) as meter, Backup(file, meter) as backup:
        if at is not None:
            backup.extend(at.entries, at.unix_ms)
        report, former = backup.report, backup.report.configuration
        node_id = config.node_id or min(former.voters if former else (), default=NodeId("node-1"))
        data_dir = config.data_dir or identified(NodeConfig(node_id=node_id)).data_dir or Path()
        newer, records = (None, []) if at is None else at.newest()
        keys, later = find_keys(file, backup, wishes, newer)
        later += records
        beginning = restore(
            backup,
            data_dir,
            node_id,
            cluster_id=None if wishes.cluster_id is None else config.cluster_id,
            others=config.seed_nodes.keys() - {node_id},
            keys=keys,
            later=later,
            is_paused=wishes.paused,
        )
    configuration = beginning.configuration
    since = (
        "the end of the backup" if at else "the newest source of keys" if later else f"the backup ({time_of(report)})"
    )
    warnings = [*(at.warnings if at else ()), *_about_state(report, beginning), *warnings_about(beginning, since)]
    if as_json:
        print_json(
            {
                "store": str(raft_directory(data_dir)),
                "data_dir": str(data_dir),
                "node": str(node_id),
                "taken_ms": report.taken_ms or None,
                "time": at.text if at else time_of(report),
                "through": report.through,
                "last_term": report.last_term,
                "cluster_id": configuration.cluster_id,
                "members": members_document(configuration),
                "former_cluster_id": None if former is None else former.cluster_id,
                "former_members": members_document(former),
                "has_keys": beginning.has_keys,
                "paused": beginning.is_paused,
                "revoked": list(beginning.revoked),
                "warnings": warnings,
            }
        )
        return
    pairs: list[tuple[str, object]] = [
        ("store", raft_directory(data_dir)),
        ("restored", f"entries up to {report.through} (term {report.last_term})"),
        ("time", at.text if at else time_of(report)),
        ("was", "unknown" if former is None else f"{names(former.members)} in cluster {former.cluster_id}"),
        ("now", f"{names(configuration.members)} in cluster {configuration.cluster_id}"),
    ]
    if beginning.has_other_keys:
        pairs.append(("keys", "of a later CA than the backup's: its clients and operators keep their cluster files"))
    elif beginning.has_keys:
        pairs.append(("keys", "restored: clients and operators keep their cluster files"))
    if beginning.revoked:
        pairs.append(("revoked", ", ".join(beginning.revoked)))
    print_pairs(pairs)
    print_next(beginning, data_dir, node_id)
    warn(warnings)


def _about_state(report: BackupReport, beginning: Beginning) -> Iterator[str]:
    if report.is_in_database is None:
        yield "an earlier release took this backup: if the cluster ran with --state, it lacks the actors' state"
    if not report.is_in_database:
        return
    from orbit_lite._store.postgres.schema import schema_of

    yield f"{IN_DATABASE}. Stop all old nodes, since the database does not refuse them"
    if (first := beginning.origin.former_ids[0]) != beginning.configuration.cluster_id:
        yield f"the cluster has a new id: unless --state names a schema, add ?schema={schema_of(first)} to it"


def warnings_about(beginning: Beginning, since: str) -> Iterator[str]:
    """Yield what the new cluster does not know of the old one's certificates. since: what its knowledge ends with."""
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


def print_next(beginning: Beginning, data_dir: Path, node_id: NodeId) -> None:
    """Print how to start the new cluster."""
    configuration = beginning.configuration
    name = Identity.of_node(configuration.cluster_id, node_id).name
    words = ["orbit-lite", "serve", "--node-id", name, "--data-dir", str(data_dir)]
    renamed = ["--cluster-id", configuration.cluster_id] if configuration.cluster_id != "default" else []
    if others := [member for member in configuration.members if member.node_id != node_id]:
        print(f"\nNext: restore the same file in the same way for {names(others)}, then start them all with cluster id")
        print(f"{configuration.cluster_id} and their --seed-nodes.")
    else:
        secure = ["--new-cluster", "--secure"] if beginning.has_authority and not beginning.has_keys else []
        how = (
            "the command that `orbit-lite invite` prints"
            if beginning.has_authority
            else f"--join {shlex.join(renamed)}"
        )
        print(f"\nNext: start the node, with its usual further options:\n\n  {shlex.join(words + renamed + secure)}\n")
        print(f"Stop the old nodes. Others join with empty data directories, and {how}.")
    if beginning.is_paused:
        print("Scheduled calls and runs wait for `orbit-lite resume`.")


def warn(warnings: Iterable[str]) -> None:
    """Print warnings on stderr."""
    for warning in warnings:
        print(f"warning: {warning}", file=sys.stderr)


def time_of(report: BackupReport) -> str:
    """Return when a backup was taken."""
    return moment(report.taken_ms) if report.taken_ms else "unknown"


def names(members: Iterable[Member]) -> str:
    """Return members as text."""
    return ", ".join(str(member.node_id) for member in members) or "none"


def members_document(configuration: Configuration | None) -> Json:
    """Return members as JSON."""
    members = () if configuration is None else configuration.members
    return [
        {"node": str(member.node_id), "address": member.address or None, "voter": member.voter} for member in members
    ]


# ---------------------------------------------------------------- keys


def find_keys(
    file: Path, backup: Backup, wishes: Wishes, newer: Path | None = None, *, may_ask: bool = True
) -> tuple[Keys | None, list[SecurityRecord]]:
    """Return the keys for a backup, and what other sources know of its cluster's certificates.

    The keys are the first of: those that the operator names, those of the newer backup, the backup's own, those
    beside the folder of a backup that follows.
    may_ask: for the passphrase, at a terminal.
    """
    from orbit_lite._backup.archive import is_archive
    from orbit_lite._backup.file import Backup, is_backup
    from orbit_lite._backup.keys import Keys
    from orbit_lite._backup.restore import Past
    from orbit_lite.node.settings.node_config import CLUSTER_FILE
    from orbit_lite.raft import StoreCorrupt, StoreFailed, StoreLocked
    from orbit_lite.security.cluster_file import read_private

    @cache
    def passphrase() -> str:
        if wishes.passphrase_file is not None:
            return read_passphrase(wishes.passphrase_file)
        if may_ask and is_terminal(sys.stdin):
            return trim(click.prompt("Passphrase of the keys", hide_input=True, err=True))
        raise NoPassphrase("the keys have a passphrase: name its file with --passphrase-file, or say --without-keys")

    sources: list[Callable[[], Keys | None]] = []
    later: list[SecurityRecord] = []

    def in_file(path: Path) -> Keys:
        return Keys.parse(read_private(path), passphrase)

    def of_backup(path: Path, text: str) -> Keys | None:
        if text:
            return Keys.parse(text, passphrase)
        return in_file(beside) if (beside := path.with_name(f"{path.name}.keys")).exists() else None

    for path in filter(None, (wishes.keys, newer)):
        if os.path.isdir(path):
            sources.append(partial(Keys.of_node, path / CLUSTER_FILE))
            try:
                later.append(Past.of_node(path).certificates)
            except (StoreCorrupt, StoreFailed, StoreLocked, ConfigurationError) as error:
                warn([f"the revocations in {path} are not restored: {error.message}"])
        elif is_backup(path):
            with Backup(path) as other:
                sources.append(partial(of_backup, path, other.keys))
                later.append(Past.of_backup(other).certificates)
        else:
            sources.append(partial(in_file, path))
    sources.append(partial(of_backup, file, backup.keys))
    if is_archive(folder := file.absolute().parent):
        sources.append(partial(of_backup, folder, ""))
    keys = None if wishes.without_keys else next(filter(None, (source() for source in sources)), None)
    if keys is None and wishes.keys is not None and not wishes.without_keys:
        raise ConfigurationError(f"{wishes.keys} has no keys: name those of a voter, or add --without-keys")
    return keys, later


def read_passphrase(file: Path) -> str:
    """Return the first line of a file. Raises ConfigurationError, IoError."""
    try:
        passphrase = trim(decode(file.read_bytes()).partition("\n")[0])
    except OSError as error:
        raise IoError(f"{file}: {error.strerror or error}") from error
    except ValueError as error:
        raise ConfigurationError(f"{file} {error}") from None
    if not passphrase:
        raise ConfigurationError(f"{file}: its first line must be the passphrase, and is empty")
    return passphrase
