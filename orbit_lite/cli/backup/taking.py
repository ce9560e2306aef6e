"""The command `backup`: it takes a backup, follows a cluster's changes into a folder, or verifies either."""

from __future__ import annotations

import dataclasses
import os
import sys
import time
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite._base.background import create_task
from orbit_lite._base.text import moment
from orbit_lite.cli.asking import asks_node
from orbit_lite.cli.backup.shared import key_sources, members_document, names, read_passphrase, span
from orbit_lite.cli.options import ended_by_sigterm, run
from orbit_lite.cli.output import is_terminal, print_json, print_pairs
from orbit_lite.cli.paths import DataDir, UserPath, is_stdout, is_stream, piped, warn_of_data_dir, writing
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import Problem
from orbit_lite.cli.telling import Meter, warn
from orbit_lite.errors import ConfigurationError, IoError, OrbitError, ParseError, Status, quote

if TYPE_CHECKING:
    from orbit_lite.node.backup.keys import KeySources
    from orbit_lite.node.backup.take import KeyPlace
    from orbit_lite.node.backup.verify import Checked
    from orbit_lite.node.services.remote import Remote
    from orbit_lite.storage import BackupReport


DEFAULT_KEEP = "7d"
#: The shortest --keep, in seconds. A full backup is taken twice in that time, which must not keep the cluster busy.
_LEAST_KEEP = 10.0
_NO_LOG = (
    "with --state, back up the database; without that and without --data-dir, the state is only in memory. A program "
    "with its own RaftConsensus calls `orbit_lite.storage.export_snapshot`"
)
_NO_KEYS = (
    "the backup has no keys: if all voters are lost, every client needs a new cluster file. `orbit-lite backup` "
    "includes them with --passphrase-file or --keys"
)


@click.command(short_help="Write a backup of a cluster, or verify one.")
@click.argument("file", type=UserPath(allow_dash=True))
@click.option(
    "--passphrase-file", type=UserPath(allow_dash=True), metavar="FILE", help="Include the keys, under this passphrase."
)
@click.option("--keys", type=UserPath(), metavar="FILE", help="Write the keys to this file, not into the backup.")
@click.option("--replace", is_flag=True, help="Replace existing files once the new backup is complete.")
@click.option("--data-dir", type=DataDir(), metavar="DIR", help="Back up a node that is not running.")
@click.option("--all", "everything", is_flag=True, help="With --data-dir: include entries that may be uncommitted.")
@click.option("--follow", is_flag=True, help="Keep running, and keep every committed change in the folder FILE.")
@click.option(
    "--keep", metavar="DURATION", help=f"With --follow: how far back `restore` can go. Default: {DEFAULT_KEEP}."
)
@click.option("--verify", is_flag=True, help="Write nothing: check every byte of FILE, and its keys.")
@asks_node
def backup(
    *,
    file: Path,
    passphrase_file: Path | None,
    keys: Path | None,
    replace: bool,
    data_dir: Path | None,
    everything: bool,
    follow: bool,
    keep: str | None,
    verify: bool,
    node: Remote,
    as_json: bool,
) -> int:
    """Write everything that the cluster has acknowledged to FILE: states, rows, scheduled calls and runs.

    Include the keys of the cluster's CA, by --passphrase-file or --keys, so that clients keep working after a restore.
    FILE may be a pipe, or "-" for stdout.

    State that is kept in PostgreSQL is not included. The exit status is then 1, also for --verify, unless --keys asks
    for the keys.

    With --follow, FILE is a folder that receives every change, so that `restore --until` can restore any moment. After
    an interruption, run the same command again to continue.
    """
    from orbit_lite._base.files import keeping_owner
    from orbit_lite.node.backup.archive import is_archive
    from orbit_lite.node.backup.take import KeyPlace

    if follow and (verify or replace or data_dir is not None):
        raise click.UsageError("--follow takes none of --verify, --replace and --data-dir")
    if follow and is_stream(file):
        raise click.UsageError("--follow needs a folder")
    if keep is not None and not follow:
        raise click.UsageError("--keep needs --follow")
    if everything and data_dir is None:
        raise click.UsageError("--all needs --data-dir")
    if verify:
        if replace or data_dir is not None:
            raise click.UsageError("--verify takes neither --replace nor --data-dir")
        sources = key_sources(keys, passphrase_file)
        if file.is_dir():
            _verify_archive(file, sources, as_json=as_json)
            return 0
        return _exit_status(verify_backup(file, sources, as_json=as_json), keys, as_json=as_json)
    if keys is not None and (keys.resolve() == file.resolve() or is_stdout(keys)):
        raise click.UsageError("--keys must name another file than the backup, and not stdout")
    place = KeyPlace(keys, None if passphrase_file is None else read_passphrase(passphrase_file))
    if follow:
        with keeping_owner(file) if is_archive(file) else nullcontext():
            run(_follow(file, place, DEFAULT_KEEP if keep is None else keep, node, as_json=as_json))
        return 0
    if data_dir is None:
        warn_of_data_dir()
    return take(data_dir or node, file, place, replace=replace, everything=everything, as_json=as_json)


@ended_by_sigterm()
def take(
    source: Remote | Path, file: Path, place: KeyPlace | None = None, *, replace: bool, everything: bool, as_json: bool
) -> int:
    """Write a backup, print a summary of it, and return the exit status.

    Args:
        source: a running node, or the data directory of a stopped node.
        place: where the keys of the cluster's CA go. None leaves them out.
        everything: for a stopped node, include log entries that may be uncommitted.
    """
    from orbit_lite.node.backup.take import KeyPlace, backup_file, copy_store, download

    place = place or KeyPlace()
    for path in filter(None, (file, place.file)):
        if os.path.exists(path) and not replace and not is_stream(path):
            raise IoError(f"{path} exists: name another file, or let --replace replace it")
    if is_stdout(file) and is_terminal():
        raise ParseError("stdout is a terminal: name a file, or a pipe")
    try:
        with (writing if is_stream(file) else backup_file)(file) as out, Meter(as_json=as_json) as meter:
            if isinstance(source, Path):
                taken = copy_store(source, out, place, everything=everything, progress=meter)
            else:
                taken = run(download(source, out, place, meter))
    except ConfigurationError as error:
        return Problem.of(error).show(as_json=as_json)
    except OrbitError as error:
        if error.code is not Status.UNIMPLEMENTED:
            raise
        return dataclasses.replace(Problem.of(error), hint=_NO_LOG).show(as_json=as_json)
    _print_checked(taken, file, as_json=as_json)
    if place.is_wanted and not taken.keys:
        warn("no keys were written, since the cluster has no CA of its own")
    return _exit_status(taken, place.file, as_json=as_json)


def _exit_status(checked: Checked, keys: Path | None, *, as_json: bool) -> int:
    """Return 1, and say why, for a backup without the actors. With the file `keys`, the user wants only the keys."""
    if not checked.report.is_in_database or (keys is not None and checked.keys):
        return 0
    hint = "back up the database. To save only the keys of the cluster's CA, use `orbit-lite backup` with --keys FILE"
    return Problem("the backup has no actors, since they are in PostgreSQL", hint=hint).show(as_json=as_json)


@ended_by_sigterm()
def verify_backup(file: Path, sources: KeySources, *, as_json: bool) -> Checked:
    """Check that a backup file is intact, print a summary of it, and return what was found."""
    from orbit_lite.node.backup.verify import verify_file, verify_pipe

    with Meter(as_json=as_json) as meter:
        if is_stream(file):
            with piped(file) as (pipe, spool):
                checked = verify_pipe(pipe, spool, sources, meter)
        else:
            checked = verify_file(file, sources, meter)
    _print_checked(checked, file, as_json=as_json)
    return checked


def _print_checked(checked: Checked, file: Path, *, as_json: bool) -> None:
    print_backup(checked.report, file, left_out=checked.left_out, keys=checked.keys, size=checked.size, as_json=as_json)
    if checked.has_authority and not checked.keys:
        warn(_NO_KEYS)


def print_backup(
    report: BackupReport, file: Path, *, left_out: range = range(0), keys: str = "", size: int = 0, as_json: bool
) -> None:
    """Print a summary of a backup.

    Args:
        left_out: the indices of the log entries that the store has, but the backup lacks.
        keys: says where the CA's keys are. It is empty if there are none.
        size: the backup's size in bytes. With 0, the size of `file` is used.
    """
    from orbit_lite.storage.backup import IN_DATABASE, time_of

    snapshot, configuration, size = report.snapshot, report.configuration, size or file.stat().st_size
    if report.is_in_database:
        warn(IN_DATABASE)
    if as_json:
        print_json(
            {
                "file": str(file),
                "bytes": size,
                "taken_ms": report.taken_ms or None,
                "is_in_database": report.is_in_database,
                "has_keys": bool(keys),
                "through": report.through,
                "last_term": report.last_term,
                "snapshot_index": 0 if snapshot is None else snapshot.index,
                "entries": report.entries,
                "machines": dict(report.machines),
                "left_out": span(left_out),
                "cluster_id": None if configuration is None else configuration.cluster_id,
                "members": members_document(configuration),
            }
        )
        return
    entries = f"{report.entries} {'entry' if report.entries == 1 else 'entries'}"
    pairs: list[tuple[str, object]] = [
        ("backup", f"{file}, {size} bytes"),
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


def _verify_archive(folder: Path, sources: KeySources, *, as_json: bool) -> None:
    """Check the folder of `backup --follow` and its newest keys, and print the periods that can be restored from it.

    Raises StoreCorrupt if it is damaged, or nothing can be restored from it yet.
    """
    from orbit_lite.node.backup.until import Until
    from orbit_lite.node.backup.verify import verify_archive
    from orbit_lite.raft import StoreCorrupt

    with Meter(as_json=as_json) as meter:
        bases, ranges, keys, damage, doubts = verify_archive(folder, sources, meter)
    warn(*doubts)
    if as_json:
        moments = [{"from_ms": first, "to_ms": last} for first, last in ranges]
        print_json(
            {"folder": str(folder), "bases": bases, "has_keys": bool(keys), "moments": moments, "damage": damage}
        )
    else:
        spans = [("moments", text) for text in Until().spans(ranges)]
        gaps = [("gaps", f"{len(ranges) - 1}, whose moments cannot be restored")] if len(ranges) > 1 else []
        print_pairs([("backup", folder), ("bases", bases), *spans, *gaps, ("keys", keys or "none")])
    if damage or not ranges:
        raise StoreCorrupt("; ".join(damage) or f"{folder} has no moment yet")


async def _follow(folder: Path, place: KeyPlace, keep: str, node: Remote, *, as_json: bool) -> None:
    """Copy each committed change of a cluster into a backup folder, until SIGTERM or Ctrl-C. Raises OrbitError."""
    import asyncio

    from orbit_lite._base.background import spawn
    from orbit_lite._base.system.signals import TERMINATE, handling_in_loop
    from orbit_lite.config import seconds_of
    from orbit_lite.node.backup.follower import Follower
    from orbit_lite.node.client.renewal import keep_renewing

    if not _LEAST_KEEP <= (seconds := seconds_of(keep, "--keep")) < float("inf") or keep.strip()[-1].isdigit():
        raise ConfigurationError(
            f"--keep {quote(keep)}: write a duration with its unit, such as 36h or 30d; at least 10s"
        )

    def tell(text: str, is_warning: bool = True) -> None:
        now_ms = time.time_ns() // 1_000_000
        if as_json:
            print_json({"at_ms": now_ms, "is_warning": is_warning, "message": text}, indent=None)
        else:
            print(f"{moment(now_ms)}  {'warning: ' * is_warning}{text}", file=sys.stderr if is_warning else sys.stdout)

    asked, meter = place_of(node.url), partial(Meter, as_json=as_json)
    following = create_task(Follower(folder, node.at(asked.url), place, keep=seconds, tell=tell, meter=meter).run())
    renewing = [] if asked.file is None else [spawn(keep_renewing(asked.file, tell), "renew the cluster file")]
    with handling_in_loop(TERMINATE, following.cancel):
        await asyncio.wait([following])
    for task in renewing:
        task.cancel()
    if not following.cancelled():
        following.result()
