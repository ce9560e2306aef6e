"""The verbs `backup`, `restore` and `resume`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from orbit_lite.cli._backup import stores
from orbit_lite.cli._backup.chosen import take_actors
from orbit_lite.cli._backup.follow import DEFAULT_KEEP, follow_cluster
from orbit_lite.cli._backup.moments import Until, find_moment, verify_archive
from orbit_lite.cli._backup.restore import Wishes, read_passphrase, restore_file
from orbit_lite.cli._backup.taking import KeyPlace
from orbit_lite.cli._data.transfer import chosen_actors
from orbit_lite.cli._paths import UserPath
from orbit_lite.cli.options import connected, endpoint_option, json_option, key_kind_option, run, timeout_option
from orbit_lite.cli.output import print_json

__all__ = ["backup", "restore", "resume"]


@click.command(short_help="Write a backup of a cluster, or verify one.")
@click.argument("file", type=UserPath())
@click.option("--passphrase-file", type=UserPath(), metavar="FILE", help="Include the keys, under this passphrase.")
@click.option("--keys", type=UserPath(), metavar="FILE", help="Write the keys to this file, not into the backup.")
@click.option("--replace", is_flag=True, help="Replace existing files once the new backup is complete.")
@click.option("--data-dir", type=UserPath(), metavar="DIR", help="Back up a node that is not running.")
@click.option("--all", "everything", is_flag=True, help="With --data-dir: include entries that may be uncommitted.")
@click.option("--follow", is_flag=True, help="Keep running, and keep every committed change in the folder FILE.")
@click.option(
    "--keep", metavar="DURATION", help=f"With --follow: how far back `restore` can go. Default: {DEFAULT_KEEP}."
)
@click.option("--verify", is_flag=True, help="Write nothing: check every byte of FILE, and its keys.")
@endpoint_option
@timeout_option
@json_option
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
    endpoint: str,
    timeout: float,
    as_json: bool,
) -> int:
    """Write everything that the cluster has acknowledged to FILE: states, rows, scheduled calls and runs.

    With the keys of the cluster's CA, its clients keep working after a restore. --passphrase-file or --keys includes
    them. State in PostgreSQL is in no backup of this kind.

    With --follow, FILE is a folder from which `restore --until` gives any moment. Start it again to go on.
    """
    if follow and (verify or replace or data_dir is not None):
        raise click.UsageError("--follow takes none of --verify, --replace and --data-dir", click.get_current_context())
    if keep is not None and not follow:
        raise click.UsageError("--keep needs --follow", click.get_current_context())
    if everything and data_dir is None:
        raise click.UsageError("--all needs --data-dir", click.get_current_context())
    if verify:
        if replace or data_dir is not None:
            raise click.UsageError("--verify takes neither --replace nor --data-dir", click.get_current_context())
        wishes = Wishes(keys=keys, passphrase_file=passphrase_file)
        if file.is_dir():
            verify_archive(file, lambda base, meter: stores._check_backup(base, wishes, meter)[1], as_json=as_json)
        else:
            stores._verify(file, wishes, as_json=as_json)
        return 0
    if keys is not None and keys.resolve() == file.resolve():
        raise click.UsageError("--keys must name another file than the backup", click.get_current_context())
    place = KeyPlace(keys, None if passphrase_file is None else read_passphrase(passphrase_file))
    if follow:
        run(follow_cluster(file, place, DEFAULT_KEEP if keep is None else keep, endpoint, timeout, as_json=as_json))
        return 0
    return stores._take(
        file,
        place,
        replace=replace,
        data_dir=data_dir,
        everything=everything,
        endpoint=endpoint,
        timeout=timeout,
        as_json=as_json,
    )


@click.command(short_help="Create a cluster's first node from a backup.")
@click.argument("file", type=UserPath())
@click.option("--data-dir", type=UserPath(), metavar="DIR", help="Folder to create. Default: NODE-ID.orbit.")
@click.option("-n", "--node-id", metavar="[NS:]KEY", help="The node that will use it. Default: the first old voter.")
@click.option("--cluster-id", metavar="ID", help="Name of the cluster. Default: the old one, if it has its own CA.")
@stores._key_options
@stores._paused
@click.option("--until", metavar="TIME", help='The moment, such as "2026-12-26 13:59". Default: the latest.')
@click.option("--actor", "actors", multiple=True, metavar="TYPE:KEY", help="Take only this actor. May be repeated.")
@click.option("--type", "types", multiple=True, metavar="TYPE", help="Take only this type's actors. May be repeated.")
@key_kind_option
@click.option("--yes", is_flag=True, help="With --actor or --type: change the cluster without asking.")
@endpoint_option
@timeout_option
@json_option
def restore(
    *,
    file: Path,
    until: str | None,
    actors: tuple[str, ...],
    types: tuple[str, ...],
    key_kind: str,
    yes: bool,
    endpoint: str,
    timeout: float,
    as_json: bool,
    **options: Any,
) -> int:
    """Create a data directory from the backup FILE, and print the command that starts the cluster on it.

    The keys are those in the backup, or in FILE.keys. Other nodes then join with empty data directories; those of the
    old cluster are refused. An existing store is never changed.

    FILE may be the folder of `backup --follow`. Without a zone, --until is in local time. With --actor or --type,
    those actors replace the ones in the running cluster instead, and no directory is created.
    """
    context, wishes, names = click.get_current_context(), Wishes(**options), chosen_actors(types, actors, key_kind)
    if (types or actors) and wishes != Wishes():
        raise click.UsageError("--actor and --type change the running cluster: omit the options for a new one", context)
    if not types and not actors and (yes or context.get_parameter_source("endpoint") is ParameterSource.COMMANDLINE):
        raise click.UsageError(
            "--yes and --endpoint need --actor or --type: a whole backup makes a new cluster", context
        )
    if until is not None and not file.is_dir():
        raise click.UsageError(f"--until needs the folder of `backup --follow`, and {file} is none", context)
    at = find_moment(file, Until() if until is None else Until.parse(until), as_json=as_json) if file.is_dir() else None
    if types or actors:
        return take_actors(at or file, types, names, endpoint, timeout, is_confirmed=yes, as_json=as_json)
    restore_file(file if at is None else at.base, wishes, at=at, as_json=as_json)
    return 0


@click.command(short_help="Let scheduled calls and runs go on after a restore.")
@endpoint_option
@timeout_option
@json_option
def resume(*, endpoint: str, timeout: float, as_json: bool) -> None:
    """End the pause that `restore --paused` has begun. Calls whose time has passed are made at once."""
    was_paused = run(_resume(endpoint, timeout))
    if as_json:
        print_json({"was_paused": was_paused})
    else:
        print("scheduled calls and runs go on" if was_paused else "no restore has paused the cluster")


async def _resume(endpoint: str, timeout: float) -> bool:
    from orbit_proto.orbit import lite

    async with connected(endpoint, timeout) as channel:
        return (await lite.RaftAdminStub(channel).resume(lite.ResumeRequest(), timeout=timeout)).was_paused
