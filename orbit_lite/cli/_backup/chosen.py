"""`restore --actor`: exports chosen actors from a backup, and imports them into the running cluster."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite.cli._backup.moments import Moment
from orbit_lite.cli._backup.restore import IN_DATABASE, time_of, warn
from orbit_lite.cli._data.transfer import _download, absent_in, import_file, warn_unchecked
from orbit_lite.cli._meter import Meter
from orbit_lite.cli.options import ended_by_sigterm, run
from orbit_lite.cli.output import is_terminal, print_json, print_pairs
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import KEY_HINT, Problem
from orbit_lite.errors import ConfigurationError, IoError, OrbitError

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference
    from orbit_proto.orbit import lite

__all__ = ["take_actors"]


@ended_by_sigterm()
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
    from orbit_lite.model._actor_text import actor_to_text

    try:
        with tempfile.TemporaryDirectory(prefix="orbit-restore-") as folder:
            lines = Path(folder, "actors.jsonl")
            with Meter(as_json=as_json) as meter:
                time, absent = _export(source, types, actors, lines, meter)
            if absent:
                run(_download((), [*map(actor_to_text, absent)], endpoint, timeout, _refuse_absent))
            name = f"the backup of {time.partition(' (')[0]}"
            plan = run(import_file(lines, endpoint, timeout, replace=True, dry_run=True, is_quiet=as_json, source=name))
            warn(source.warnings if isinstance(source, Moment) else ())
            if not as_json:
                warn_unchecked(plan)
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
        counts = {"actors": plan.actors, "existing": plan.existing}
        print_json({"time": time, **counts, "absent": [*map(str, absent)], "imported": imported})
    elif is_confirmed:
        print(f"\nrestored {imported:,} of {plan.actors:,}")
    return 0 if is_confirmed else Problem("nothing was changed", hint="--yes does it").show(as_json=as_json)


def _refuse_absent(chunk: lite.ExportChunk) -> None:
    """Raise if the cluster lacks an actor that the backup lacks, too: its name must be wrong."""
    if absent := absent_in(chunk):
        raise ConfigurationError(f"neither the backup nor the cluster has {absent[0]}; {KEY_HINT}. Nothing was changed")


def _export(
    source: Moment | Path, types: Sequence[str], actors: Sequence[str], out: Path, meter: Meter
) -> tuple[str, list[AddressableReference]]:
    """Write the actors as JSON Lines. Return the time of the source, and the named actors that it does not have."""
    from orbit_lite._admin.data.exporting import chunks_of
    from orbit_lite._backup.file import Backup
    from orbit_lite._store.dump import parts_of
    from orbit_lite._store.machine import ACTORS, RecordsMachine
    from orbit_lite.model import LiteCommand
    from orbit_lite.raft.pieces import pieces_in
    from orbit_lite.storage.files import replacing

    with (
        Backup(source.base if isinstance(source, Moment) else source, meter) as backup,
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
    return time, [part.actor for part in firsts if part.state is None and not part.calls]
