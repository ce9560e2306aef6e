"""`restore --actor`: exports chosen actors from a backup, and imports them into the running cluster."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_lite.cli._data.transfer import import_file, warn_unchecked
from orbit_lite.cli._meter import Meter
from orbit_lite.cli._telling import confirm, warn
from orbit_lite.cli.options import ended_by_sigterm, run
from orbit_lite.cli.output import print_json, print_pairs
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import KEY_HINT, Problem
from orbit_lite.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_lite._backup.moments import Until
    from orbit_lite.services._remote import Remote
    from orbit_proto.orbit import lite

__all__ = ["take_actors"]


@ended_by_sigterm()
def take_actors(
    file: Path,
    until: Until | None,
    types: Sequence[str],
    actors: Sequence[str],
    node: Remote,
    *,
    is_confirmed: bool,
    as_json: bool,
) -> int:
    """Say what would change, and change it once that is confirmed. Return the exit status. Raises OrbitError."""
    from orbit_lite._admin.data import client, offline
    from orbit_lite._backup.moments import open_moment
    from orbit_lite.model._actor_text import actor_to_text

    def refuse_absent(chunk: lite.ExportChunk) -> None:
        """Raise if the cluster lacks an actor that the backup lacks, too: its name must be wrong."""
        for actor in client.absent_in(chunk):
            raise ConfigurationError(f"neither the backup nor the cluster has {actor}; {KEY_HINT}. Nothing was changed")

    with offline.scratch_file() as lines:
        with Meter(as_json=as_json) as meter, open_moment(file, until, meter) as moment:
            time, absent = moment.text, offline.export_moment(moment, types, actors, lines, meter)
        if absent:
            run(client.download(node, (), [*map(actor_to_text, absent)], refuse_absent))
        name = f"the backup of {time.partition(' (')[0]}"
        send = partial(import_file, lines, node, replace=True, is_quiet=as_json, source=name)
        plan = run(send(dry_run=True))
        warn(*moment.warnings)
        if not as_json:
            warn_unchecked(plan)
            pairs = [
                ("time", time),
                ("into", f"the cluster of {place_of(node.url).url}"),
                ("actors", f"{plan.actors:,}, with their rows, scheduled calls and runs"),
                ("replaces", f"{plan.existing:,} that the cluster has now"),
            ]
            print_pairs(pairs + [("deletes", f"{actor}, which did not exist then") for actor in absent])
            is_confirmed = is_confirmed or confirm("Change the running cluster?")
        imported = run(send()).imported if is_confirmed else 0
    if as_json:
        counts = {"actors": plan.actors, "existing": plan.existing}
        print_json({"time": time, **counts, "absent": [*map(str, absent)], "imported": imported})
    elif is_confirmed:
        print(f"\nrestored {imported:,} of {plan.actors:,}")
    return 0 if is_confirmed else Problem("nothing was changed", hint="--yes does it").show(as_json=as_json)
