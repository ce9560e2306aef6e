"""The verbs of `raft` for the store of a node that is not running: inspect it, copy it, start a new cluster from it."""

from __future__ import annotations

import dataclasses
import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli._backup.restore import (
    IN_DATABASE,
    NoPassphrase,
    Wishes,
    find_keys,
    members_document,
    names,
    print_next,
    restore_file,
    time_of,
    warn,
    warnings_about,
)
from orbit_lite.cli._backup.taking import KeyPlace, Taken, copy_store, download
from orbit_lite.cli._meter import Meter
from orbit_lite.cli._paths import UserPath
from orbit_lite.cli.options import connected, ended_by_sigterm, json_option, run
from orbit_lite.cli.output import is_terminal, print_json, print_pairs, print_table
from orbit_lite.cli.problems import FAILED, Problem
from orbit_lite.errors import ConfigurationError, IoError, OrbitError, Status
from orbit_lite.model import Json, NodeId

if TYPE_CHECKING:
    from orbit_lite.raft import Member
    from orbit_lite.storage import BackupReport, RecoveryReport, StoreReport

__all__ = ["backup", "inspect", "lower_term", "print_backup", "recover", "restore"]

_Function = TypeVar("_Function", bound=Callable[..., Any])

_NO_SUCH_STORE = "--data-dir must be the node's server.data_dir; the store is in its folder raft"
_NO_LOG = "with --state, back up the database; without that and without --data-dir, the state is only in memory"
_NO_KEYS = (
    "the backup has no keys: if all voters are lost, every client needs a new cluster file. `orbit-lite backup` "
    "includes them with --passphrase-file or --keys"
)


def _data_dir(function: _Function) -> _Function:
    return click.option(
        "--data-dir",
        required=True,
        type=UserPath(),
        metavar="DIR",
        help="The node's server.data_dir. The node must not be running.",
    )(function)


_paused = click.option("--paused", is_flag=True, help="Let scheduled calls and runs wait for `orbit-lite resume`.")


def _key_options(function: _Function) -> _Function:
    """Add the options that say which keys to restore."""
    keys = "A file of keys; or a later backup or a stopped voter's data_dir, whose revocations count, too."
    for option in (
        click.option("--without-keys", is_flag=True, help="Use no keys. The node makes a new CA."),
        click.option("--keys", type=UserPath(), metavar="PATH", help=keys),
        click.option("--passphrase-file", type=UserPath(), metavar="FILE", help="Holds the passphrase of the keys."),
    ):
        function = option(function)
    return function


def _store(data_dir: Path) -> Path:
    from orbit_lite.node.settings.node_config import raft_directory

    return raft_directory(data_dir)


def _attempt(work: Callable[[], int], *, as_json: bool) -> int:
    """Do the work and show a ConfigurationError without the general hint, which would not fit these options."""
    try:
        return work()
    except ConfigurationError as error:
        return Problem.of(error, hint=_NO_SUCH_STORE if "there is no store" in str(error) else "").show(as_json=as_json)


# ---------------------------------------------------------------- inspect


@click.command(short_help="Check a store or a backup, and show what is in it.")
@click.option("--data-dir", type=UserPath(), metavar="DIR", help="The data_dir of a stopped node.")
@click.option("--backup", "file", type=UserPath(), metavar="FILE", help="File from `snapshot --out`.")
@json_option
def inspect(*, data_dir: Path | None, file: Path | None, as_json: bool) -> int:
    """Check every byte of a node's store, or of a backup, and show what is in it. Changes nothing."""
    if (data_dir is None) == (file is None):
        raise click.UsageError("give either --data-dir or --backup", click.get_current_context())
    return _attempt(lambda: _inspect(data_dir, file, as_json=as_json), as_json=as_json)


def _inspect(data_dir: Path | None, file: Path | None, *, as_json: bool) -> int:
    from orbit_lite.storage import describe

    if file is not None:
        _verify(file, Wishes(), as_json=as_json)
    elif data_dir is not None:
        report = describe(_store(data_dir))
        if as_json:
            print_json(_document(report, _store(data_dir)))
        else:
            _print(report, _store(data_dir))
    return 0


def _document(report: StoreReport, folder: Path) -> Json:
    state, snapshot = report.hard_state, report.snapshot
    return {
        "store": str(folder),
        "store_id": report.store_id,
        "writes": report.writes,
        "cluster_id": None if report.configuration is None else report.configuration.cluster_id,
        "term": state.term,
        "vote": None if state.vote is None else str(state.vote),
        "commit": state.commit,
        "first_index": report.first_index,
        "last_index": report.last_index,
        "last_term": report.last_term,
        "undecided": _span(report.undecided),
        "snapshot": None
        if snapshot is None
        else {"index": snapshot.index, "term": snapshot.term, "bytes": snapshot.size},
        "incoming": None
        if report.incoming is None
        else {"index": report.incoming[0].index, "received": report.incoming[1], "bytes": report.incoming[0].size},
        "members": members_document(report.configuration),
        "peers": {str(node_id): store_id for node_id, store_id in report.peers.items()},
        "files": dict(report.file_bytes),
    }


def _print(report: StoreReport, folder: Path) -> None:
    state, snapshot, configuration = report.hard_state, report.snapshot, report.configuration
    log = f"{report.first_index}..{report.last_index}" if report.first_index <= report.last_index else "empty"
    pairs: list[tuple[str, object]] = [
        ("store", folder),
        ("id", f"{report.store_id}, {report.writes} writes, {sum(report.file_bytes.values())} bytes"),
        ("cluster", "unknown" if configuration is None else configuration.cluster_id),
        ("term", f"{state.term}, vote for {state.vote or 'nobody'}"),
        ("log", f"{log}, known to be committed up to {state.commit}"),
        ("last", f"entry {report.last_index} of term {report.last_term}" if report.last_index else "nothing"),
        ("snapshot", f"up to {snapshot.index}, {snapshot.size} bytes" if snapshot else "none"),
    ]
    if report.incoming is not None:
        meta, received = report.incoming
        pairs.append(("receiving", f"snapshot up to {meta.index}: {received} of {meta.size} bytes"))
    print_pairs(pairs)
    if configuration is not None:
        print()
        rows = [(member.node_id, member.address or "-", _votes(member)) for member in configuration.members]
        print_table(["member", "address", "votes"], rows)


def _votes(member: Member) -> str:
    return "yes" if member.voter else "no"


def _span(indices: range) -> Json:
    return [indices[0], indices[-1]] if indices else None


# ---------------------------------------------------------------- backup and restore


def backup(data_dir: Path, file: Path, *, everything: bool, as_json: bool) -> int:
    """Write a backup of a store that no node has open. everything: include entries that may be uncommitted."""
    return _take(
        file,
        KeyPlace(),
        replace=True,
        data_dir=data_dir,
        everything=everything,
        endpoint="",
        timeout=0,
        as_json=as_json,
    )


@ended_by_sigterm()
def _take(
    file: Path,
    place: KeyPlace,
    *,
    replace: bool,
    data_dir: Path | None,
    everything: bool,
    endpoint: str,
    timeout: float,
    as_json: bool,
) -> int:
    """Write a backup of the node at `endpoint`, or of the stopped one in `data_dir`, and print what it holds."""
    for path in filter(None, (file, place.file)):
        if os.path.exists(path) and not replace:
            raise IoError(f"{path} exists: name another file, or let --replace replace it")

    async def fetch(meter: Meter) -> Taken:
        async with connected(endpoint, timeout) as channel:
            return await download(channel, file, place, timeout=timeout, meter=meter)

    def write() -> int:
        with Meter(as_json=as_json) as meter:
            if data_dir is None:
                taken = run(fetch(meter))
            else:
                taken = copy_store(data_dir, file, place, everything=everything, meter=meter)
        has_keys = taken.has_authority and place.is_wanted
        keys = f"in {place.file or 'the backup'}" if has_keys else ""
        print_backup(taken.report, file, left_out=taken.left_out, keys=keys, as_json=as_json)
        if taken.has_authority and not has_keys:
            warn([_NO_KEYS])
        elif place.is_wanted and not has_keys:
            warn(["no keys were written, since the cluster has no CA of its own"])
        return 0

    try:
        return _attempt(write, as_json=as_json)
    except OrbitError as error:
        if error.code is not Status.UNIMPLEMENTED:
            raise
        problem = dataclasses.replace(Problem.of(error), hint=_NO_LOG)
        return problem.show(as_json=as_json)


def _verify(file: Path, wishes: Wishes, *, as_json: bool) -> None:
    """Check a backup, and print what it holds."""
    with Meter(as_json=as_json) as meter:
        report, keys, has_authority = _check_backup(file, wishes, meter)
    print_backup(report, file, keys=keys, as_json=as_json)
    if has_authority and not keys:
        warn([_NO_KEYS])


def _check_backup(file: Path, wishes: Wishes, meter: Meter) -> tuple[BackupReport, str, bool]:
    """Check a backup. Return its report, what there is to say of its keys, and whether its cluster has a CA.

    Keys under a passphrase are checked only if that is given.
    """
    from orbit_lite._backup.file import Backup
    from orbit_lite._backup.restore import Past, check_keys

    with Backup(file, meter) as backup:
        past, keys = Past.of_backup(backup), ""
        try:
            found, _ = find_keys(file, backup, wishes, may_ask=False)
        except NoPassphrase:
            keys = "not checked without --passphrase-file"
        else:
            if found is not None:
                check_keys(past, found)
                keys = f"of authority {found.authority.digest[:8]}, checked"
    return backup.report, keys, bool(past.certificates.newest)


def print_backup(
    report: BackupReport, file: Path, *, left_out: range = range(0), keys: str = "", as_json: bool
) -> None:
    """Print the contents of a backup. left_out: entries that only the store has. keys: where they are, if anywhere."""
    snapshot, configuration = report.snapshot, report.configuration
    if report.is_in_database:
        warn([IN_DATABASE])
    if as_json:
        print_json(
            {
                "file": str(file),
                "bytes": file.stat().st_size,
                "taken_ms": report.taken_ms or None,
                "is_in_database": report.is_in_database,
                "has_keys": bool(keys),
                "through": report.through,
                "last_term": report.last_term,
                "snapshot_index": 0 if snapshot is None else snapshot.index,
                "entries": report.entries,
                "machines": dict(report.machines),
                "left_out": _span(left_out),
                "cluster_id": None if configuration is None else configuration.cluster_id,
                "members": members_document(configuration),
            }
        )
        return
    entries = f"{report.entries} {'entry' if report.entries == 1 else 'entries'}"
    pairs: list[tuple[str, object]] = [
        ("backup", f"{file}, {file.stat().st_size} bytes"),
        ("time", time_of(report)),
        ("through", f"entry {report.through} of term {report.last_term}"),
        ("holds", f"a snapshot up to {snapshot.index}, and {entries}" if snapshot else entries),
        ("cluster", "unknown" if configuration is None else configuration.cluster_id),
        ("members", names(configuration.members if configuration else ())),
    ]
    if keys:
        pairs.append(("keys", keys))
    if report.is_in_database:
        pairs.append(("state", "in PostgreSQL, NOT in this backup"))
    elif report.machines:
        pairs.append(("machines", ", ".join(f"{name} up to {index}" for name, index in report.machines.items())))
    if left_out:
        which = f"entries {left_out[0]}..{left_out[-1]}" if len(left_out) > 1 else f"entry {left_out[0]}"
        pairs.append(("left out", f"{which}, not known to be committed; --all takes them"))
    print_pairs(pairs)


@click.command(short_help="Create a node's store from a backup.")
@click.argument("file", type=UserPath())
@_data_dir
@click.option("-n", "--node-id", required=True, metavar="[NS:]KEY", help="The node that will use the store.")
@click.option("-s", "--seed-nodes", metavar="ID@URL,...", help="The other founders of the new cluster. Default: none.")
@click.option("--cluster-id", required=True, metavar="ID", help="Name of the new cluster.")
@_key_options
@_paused
@json_option
def restore(*, file: Path, as_json: bool, **options: Any) -> None:
    """Create a store from the backup FILE, as `orbit-lite restore` does, also for several founders.

    Use the same options as for `serve` afterwards. Do this for each founder, with the same file. Or do it for one, and
    add the other nodes to the running cluster. An existing store is never changed.
    """
    restore_file(file, Wishes(**options), as_json=as_json)


# ---------------------------------------------------------------- recover


@click.command(short_help="Let one node continue after a majority is lost for good.")
@_data_dir
@click.option("-n", "--node-id", required=True, metavar="[NS:]KEY", help="The node that owns the store.")
@click.option("--cluster-id", metavar="ID", help="Name of the cluster. Default: the old one, if it has its own CA.")
@_paused
@click.option("--unsafe", is_flag=True, help="Required, since acknowledged data may be lost.")
@click.option("--yes", is_flag=True, help="Do it. Without this, only show what may be lost.")
@json_option
def recover(
    *, data_dir: Path, node_id: str, cluster_id: str | None, paused: bool, unsafe: bool, yes: bool, as_json: bool
) -> int:
    """Make one node the leader of a new cluster, with the contents of its own store.

    Use this only if a majority of the nodes will never come back. It is better to `restore` a backup, or to bring a
    majority back. Choose the node whose store has the highest last term and, among those, the highest last index (`raft
    inspect`), and copy its directory first. The command shows what may be lost, and asks before it changes anything.
    Exit status 1 if nothing was changed.
    """
    if not unsafe:
        raise click.UsageError(
            "this may lose acknowledged data and needs --unsafe; --help says when", click.get_current_context()
        )
    node = NodeId.parse(node_id)
    work = partial(_recover, data_dir, node, cluster_id, is_paused=paused, is_confirmed=yes, as_json=as_json)
    return _attempt(work, as_json=as_json)


def _recover(
    data_dir: Path, node_id: NodeId, cluster_id: str | None, *, is_paused: bool, is_confirmed: bool, as_json: bool
) -> int:
    from orbit_lite._backup import restore as _restoring
    from orbit_lite.node import load_config

    def confirm(plan: RecoveryReport) -> bool:
        if as_json:
            return is_confirmed
        _print_plan(plan, _store(data_dir))
        return is_confirmed or (is_terminal(sys.stdin) and click.confirm(f"\nLet {node_id} go on alone?", err=True))

    if cluster_id is not None:
        cluster_id = load_config(environ={}, overrides={"cluster_id": cluster_id}, search=()).config.cluster_id
    done, beginning = _restoring.recover(data_dir, node_id, cluster_id=cluster_id, is_paused=is_paused, confirm=confirm)
    warnings = list(warnings_about(beginning, "the last entry of this store"))
    if as_json:
        print_json(_recovery_document(done, _store(data_dir)) | {"warnings": list[Json](warnings)})
    if not done.is_done:
        Problem("nothing was changed", hint="--yes does it; copy the directory first").show(as_json=as_json)
        return FAILED
    if not as_json:
        print(f"\n{node_id} leads cluster {done.configuration.cluster_id} once it is started.")
        print_next(beginning, data_dir, node_id)
        warn(warnings)
    return 0


def _print_plan(plan: RecoveryReport, folder: Path) -> None:
    before, former = plan.before, plan.former
    print_pairs(
        [
            ("store", folder),
            ("term", f"{before.term}, afterwards {plan.term}"),
            ("log", f"up to {plan.last_index} (term {plan.last_term}), known to be committed up to {before.commit}"),
            ("was", "unknown" if former is None else f"{names(former.members)} in cluster {former.cluster_id}"),
            ("would be", f"{names(plan.configuration.members)} in cluster {plan.configuration.cluster_id}"),
        ]
    )
    print("\nThis is at stake:")
    for risk in plan.risks():
        print(f"- {risk}")


def _recovery_document(report: RecoveryReport, folder: Path) -> dict[str, Json]:
    return {
        "store": str(folder),
        "done": report.is_done,
        "cluster_id": report.configuration.cluster_id,
        "members": members_document(report.configuration),
        "term": report.term,
        "index": report.index,
        "former_cluster_id": None if report.former is None else report.former.cluster_id,
        "former_members": members_document(report.former),
        "former_term": report.before.term,
        "former_commit": report.before.commit,
        "last_index": report.last_index,
        "last_term": report.last_term,
        "assumed": _span(report.assumed),
        "left_out": [str(member.node_id) for member in report.left_out],
        "risks": list(report.risks()),
    }


# ---------------------------------------------------------------- lower-term


@click.command("lower-term", short_help="Repair a node whose term is impossibly high.")
@_data_dir
@json_option
def lower_term(*, data_dir: Path, as_json: bool) -> int:
    """Repair a node's store whose term is so high that no election can have led to it.

    Such a node reports this in its status. Stop all nodes of the cluster, run this for each node that reports it, then
    start them all. A store with a valid term stays unchanged.
    """
    return _attempt(lambda: _lower_term(_store(data_dir), as_json=as_json), as_json=as_json)


def _lower_term(folder: Path, *, as_json: bool) -> int:
    from orbit_lite.storage import lower_term

    report = lower_term(folder)
    if as_json:
        print_json(
            {"store": str(folder), "former_term": report.before, "last_term": report.last_term, "term": report.term}
        )
        return 0
    print_pairs(
        [
            ("store", folder),
            ("term", f"{report.term}, was {report.before}"),
            ("log", f"as it was; it ends in term {report.last_term}"),
        ]
    )
    print("\nNext: the same for every other node that is in such a term, then start them all.")
    return 0
