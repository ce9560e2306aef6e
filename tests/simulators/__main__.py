"""Runs our own simulators with many seeds. In a checkout's root: `python -m tests.simulators actors --seeds 200`."""

from __future__ import annotations

import dataclasses
import sys
from contextlib import closing
from typing import Any

import click

from orbit_lite.cli.develop.sim import batch_options, run_batch
from orbit_lite.cli.options import WholeNumber, json_option
from orbit_lite.cli.output import is_terminal, print_json, print_table
from orbit_lite.testing.simulation import Summary
from tests.simulators.actors.seeds import ACTOR_EFFECTS, ACTOR_RULES, run_actors
from tests.simulators.directory import DIRECTORY_FAULTS, DIRECTORY_RULES, run_directory, run_fleet
from tests.simulators.leases import LEASE_EFFECTS, LEASE_RULES, run_leases
from tests.simulators.majority import HARDSHIPS, MAJORITY_RULES, run_majority

COMMAND = "python -m tests.simulators"


@click.group()
def main() -> None:
    """Test orbit-lite itself in simulated clusters. The first broken rule ends a batch with exit status 1."""


@main.command(short_help="Simulate whole members of Raft under one lasting hardship.")
@batch_options
def majority(**options: Any) -> None:
    """Let members of Raft work on thin or broken links, or with slow state machines.

    A majority that can exchange every message must get ahead, and no needless election may disturb it.
    """
    if options["nodes"] == 1:
        raise click.BadParameter("a hardship needs at least 2 nodes", param_hint="--nodes")
    sys.exit(run_batch(f"{COMMAND} majority", run_majority, MAJORITY_RULES, Summary(HARDSHIPS), **options))


@main.command(short_help="Simulate durable actors on top of a simulated log.")
@batch_options
def actors(**options: Any) -> None:
    """Simulate durable actors, while nodes crash, pause or are partitioned.

    Customers of a bank move money between actors, in transactions, by scheduled calls and to a database. No money may
    appear or disappear, and no call may count twice. Odd seeds run random programs instead, whose changes must be saved
    or rolled back as the guarantees say. Every fifth seed runs random workflows against a model.
    """
    sys.exit(run_batch(f"{COMMAND} actors", run_actors, ACTOR_RULES, Summary(ACTOR_EFFECTS), **options))


@main.command(short_help="Simulate the directory on etcd.")
@batch_options
def directory(**options: Any) -> None:
    """Let nodes find actors while they fail, and while etcd is down, wiped or restored.

    No actor may run on two nodes.
    """
    summary = Summary(tuple(DIRECTORY_FAULTS))
    sys.exit(run_batch(f"{COMMAND} directory", run_directory, DIRECTORY_RULES, summary, **options))


@main.command(short_help="Simulate failovers with the directory in Raft.")
@batch_options
def leases(**options: Any) -> None:
    """Let nodes renew their leases, while loops stall, clocks drift, connections fail and the voters change.

    No actor may run on two nodes, and no read may be stale.
    """
    sys.exit(run_batch(f"{COMMAND} leases", run_leases, LEASE_RULES, Summary(LEASE_EFFECTS), **options))


@main.command(short_help="Measure the directory on etcd in a large cluster.")
@click.option("--nodes", type=WholeNumber(2, 10_000), default=1000, show_default=True, help="Size of the cluster.")
@click.option("--seed", type=WholeNumber(0), default=0, show_default=True, help="Seed of the run.")
@json_option
def fleet(*, nodes: int, seed: int, as_json: bool) -> None:
    """Take a large cluster on etcd through failures and an upgrade, and print what each costs."""
    phases = []
    with closing(run_fleet(nodes, seed)) as run:
        for phase in run:
            phases.append(phase)
            if is_terminal(sys.stderr):
                print(f"simulated: {phase.name}", file=sys.stderr)
    if as_json:
        print_json({"phases": [dataclasses.asdict(phase) for phase in phases]})
        return
    counts = ("activations", "etcd_calls", "etcd_writes", "watched", "reports", "lookups", "placements")
    print_table(
        ["phase", ">nodes", ">leases", *(">" + name.replace("_", " ") for name in counts), ">MiB"],
        [
            (
                phase.name,
                phase.nodes,
                f"{phase.leases:.2f}",
                *(f"{getattr(phase, name):,}" for name in counts),
                f"{phase.memory_bytes / 2**20:.1f}",
            )
            for phase in phases
        ],
    )
    print("\nNo actor ran on two nodes. leases: until all nodes agree. placements, MiB: on the fullest node.")


if __name__ == "__main__":
    main()
