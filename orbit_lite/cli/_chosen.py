"""`restore --actor`: exports chosen actors from a backup, and imports them into the running cluster."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import click

from orbit_lite.cli._meter import Meter
from orbit_lite.cli._moments import Moment
from orbit_lite.cli._restore import IN_DATABASE, time_of, warn
from orbit_lite.cli._transfer import import_file
from orbit_lite.cli.options import run
from orbit_lite.cli.output import is_terminal, print_json, print_pairs
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import Problem
from orbit_lite.errors import ConfigurationError, IoError, OrbitError

__all__ = ["take_actors"]


def take_actors(
    source: Moment | Path,
    types: Sequence[str],
    actors: Sequence[str],
    endpoint: str,
    timeout: float,
    *,
    is_confirmed: bool,
    as_json: bool,
) -> int:
    """Say what would change, and change it once that is confirmed. Return the exit status. Raises OrbitError."""
    try:
        with tempfile.TemporaryDirectory(prefix="orbit-restore-") as folder:
            lines = Path(folder, "actors.jsonl")
            with Meter(as_json=as_json) as meter:
                time, absent = _export(source, types, actors, lines, meter)
            name = f"the backup of {time.partition(' (')[0]}"
            plan = run(import_file(lines, endpoint, timeout, replace=True, dry_run=True, is_quiet=as_json, source=name))
            warn(source.warnings if isinstance(source, Moment) else ())
            if not as_json:
                pairs = [
                    ("time", time),
                    ("into", f"the cluster of {place_of(endpoint).url}"),
                    ("actors", f"{plan.actors:,}, with their rows, scheduled calls and runs"),
                    ("replaces", f"{plan.existing:,} that the cluster has now"),
                ]
                print_pairs(pairs + [("deletes", f"{actor}, which did not exist then") for actor in absent])
            if not is_confirmed and not as_json and is_terminal(sys.stdin):
                is_confirmed = click.confirm("Change the running cluster?", err=True)
            imported = 0
            if is_confirmed:
                imported = run(
                    import_file(lines, endpoint, timeout, replace=True, is_quiet=as_json, source=name)
                ).imported
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{tempfile.gettempdir()}: {error.strerror or error}. TMPDIR names another folder") from error
    if as_json:
        print_json(
            {"time": time, "actors": plan.actors, "existing": plan.existing, "absent": absent, "imported": imported}
        )
    elif is_confirmed:
        print(f"\nrestored {imported:,} of {plan.actors:,}")
    return 0 if is_confirmed else Problem("nothing was changed", hint="--yes does it").show(as_json=as_json)


def _export(
    source: Moment | Path, types: Sequence[str], actors: Sequence[str], out: Path, meter: Meter
) -> tuple[str, list[str]]:
    """Write the actors as JSON Lines. Return the time of the source, and the named actors that it does not have."""
    from orbit_lite.admin._export import chunks_of
    from orbit_lite.durable._dump import parts_of
    from orbit_lite.durable._machine import ACTORS, RecordsMachine
    from orbit_lite.model import LiteCommand
    from orbit_lite.raft.pieces import pieces_in
    from orbit_lite.storage.backup import _Backup
    from orbit_lite.storage.files import replacing

    with (
        _Backup(source.base if isinstance(source, Moment) else source, meter) as backup,
        closing(RecordsMachine(out.parent / ACTORS)) as machine,
    ):
        time = source.text if isinstance(source, Moment) else time_of(backup.report)
        if backup.report.is_in_database:
            raise ConfigurationError(IN_DATABASE)
        for name, index in backup.report.machines.items():
            if name == ACTORS:
                machine.restore_pieces(index, pieces_in(backup.source))
            else:
                for _ in pieces_in(backup.source):
                    meter("reading", backup.source.tell(), backup.size)
        for entry in (*backup.entries, *(source.entries if isinstance(source, Moment) else ())):
            command = entry.command
            if isinstance(command, LiteCommand) and command.kind == ACTORS and entry.index > machine.applied_index:
                machine.apply(entry.index, command.data)
                meter(f"applying entry {entry.index:,}")
        with machine._snapshot() as snapshot:
            for name in types:
                if next(parts_of(snapshot, [name]), None) is None:
                    raise ConfigurationError(f"no actor of type {name!r} was saved at {time}")
            firsts = [next(parts_of(snapshot, (), [actor])) for actor in actors]
        with replacing(out) as file, closing(chunks_of(machine._snapshot(), types, actors)) as chunks:
            for chunk in chunks:
                file.write(chunk.data)
                meter("exporting", file.tell())
    return time, [str(part.actor) for part in firsts if part.state is None and not part.calls]
