"""The command `sim`: simulate clusters in virtual time with many kinds of faults, one run for each seed."""

from __future__ import annotations

import dataclasses
import os
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.options import WholeNumber, ended_by_sigterm, json_option
from orbit_lite.cli.output import is_terminal, print_json, print_pairs, print_table, unescaped
from orbit_lite.cli.problems import FAILED

if TYPE_CHECKING:
    from orbit_lite.model import Json
    from orbit_lite.testing.simulation import Report, Summary


#: Seconds between two reports of progress: on a terminal, and in a log.
_TERMINAL_INTERVAL, _LOG_INTERVAL = 1.0, 30.0


@click.command(short_help="Run simulated clusters with injected faults.")
@click.option("--actors", is_flag=True, help="Simulate durable actors on top of a simulated log.")
@click.option("--directory", is_flag=True, help="Simulate the directory on etcd.")
@click.option("--leases", is_flag=True, help="Simulate failovers with the directory in Raft.")
@click.option("--fleet", type=WholeNumber(2, 10_000), help="Measure the directory on etcd with this many nodes.")
@click.option("--seeds", type=WholeNumber(1), default=100, show_default=True, help="Number of runs.")
@click.option("--first-seed", type=WholeNumber(0), default=0, show_default=True, help="Seed of the first run.")
@click.option("--nodes", type=WholeNumber(1, 9), help="Initial cluster size. Default: mostly 3 and 5 in turn.")
@click.option("--steps", type=WholeNumber(1), default=2000, show_default=True, help="Events with faults in each run.")
@click.option("--jobs", type=WholeNumber(1), help="Number of processes. Default: one for each processor.")
@click.option("--brief", is_flag=True, help="Do not shrink a failing run.")
@json_option
def sim(
    *,
    actors: bool,
    directory: bool,
    leases: bool,
    fleet: int | None,
    seeds: int,
    first_seed: int,
    nodes: int | None,
    steps: int,
    jobs: int | None,
    brief: bool,
    as_json: bool,
) -> int:
    """Test Raft in simulated clusters with many faults, one run for each seed.

    Messages are lost, duplicated or delayed; disks are slow, full or torn; processes crash, pause and restart;
    members come and go. All rules of Raft are checked after every step, and the clients' history is checked for
    linearizability. The first broken rule ends the simulation with exit status 1, its seed, and the shortest trace
    that was found.

    With --actors, customers of a bank move money between actors, in transactions, by scheduled calls and to a database,
    while nodes crash, pause or are partitioned. No money may appear or disappear, and no call may count twice.
    Odd seeds run random programs instead, whose changes must be saved or rolled back as the guarantees say.
    Every fifth seed runs random workflows against a model.

    With --directory, nodes find actors while they fail, and while etcd is down, wiped or restored. No actor may run on
    two nodes. --fleet 1000 takes a large cluster through failures and an upgrade, and prints what each costs.

    With --leases, nodes renew their leases by heartbeats, while loops stall, clocks drift, connections fail in one
    direction and the voters change. No actor may run on two nodes, and no read may be stale.
    """
    from orbit_lite.node.testing.simulation.actors.seeds import ACTOR_EFFECTS, ACTOR_RULES, run_actors
    from orbit_lite.node.testing.simulation.directory import DIRECTORY_FAULTS, DIRECTORY_RULES, run_directory
    from orbit_lite.node.testing.simulation.leases import LEASE_EFFECTS, LEASE_RULES, run_leases
    from orbit_lite.testing.simulation import RULES, SimulationConfig, Summary, explain, run_seed, run_seeds

    if actors and (directory or fleet):
        raise click.UsageError("--actors and the directory are separate simulations: choose one")
    if leases and (actors or directory or fleet):
        raise click.UsageError("--leases is a simulation of its own: leave out --actors, --directory and --fleet")
    if fleet is not None:
        return _measure(fleet, first_seed, as_json=as_json)
    config = SimulationConfig(steps=steps)
    run: Callable[..., Report]
    run, rules = (run_actors, ACTOR_RULES) if actors else (run_seed, RULES)
    summary, began = Summary(expected=ACTOR_EFFECTS) if actors else Summary(), time.monotonic()
    if directory:
        run, rules, summary = run_directory, DIRECTORY_RULES, Summary(expected=tuple(DIRECTORY_FAULTS))
    if leases:
        run, rules, summary = run_leases, LEASE_RULES, Summary(expected=LEASE_EFFECTS)
    shown, is_live = began, is_terminal(sys.stderr)
    failed = None
    jobs = min(seeds, jobs or os.cpu_count() or 1)
    batch = run_seeds(range(first_seed, first_seed + seeds), jobs=jobs, run=run, nodes=nodes, config=config)
    with ended_by_sigterm(), closing(batch):
        for report in batch:
            summary.add(report)
            if not report.ok:
                failed = report
                break
            if time.monotonic() - shown > (_TERMINAL_INTERVAL if is_live else _LOG_INTERVAL):
                shown = time.monotonic()
                line = f"{summary.seeds} of {seeds} seeds have passed, up to seed {report.seed}"
                print(line, end="\r" if is_live else "\n", file=unescaped(sys.stderr), flush=True)
    if is_live and shown != began:
        print(end="\r\033[K", file=unescaped(sys.stderr), flush=True)
    elapsed = time.monotonic() - began
    shortest = failed if failed is None or brief else explain(failed, run=run, config=config)
    if as_json:
        print_json(_document(summary, elapsed, shortest))
    else:
        option = "--actors " * actors + "--directory " * directory + "--leases " * leases
        _print(summary, elapsed, shortest, rules, option + f"--steps {steps} " * (config != SimulationConfig()))
    return FAILED if failed is not None else 0


def _measure(nodes: int, seed: int, *, as_json: bool) -> int:
    from orbit_lite.node.testing.simulation.directory import run_fleet

    phases = []
    with closing(run_fleet(nodes, seed)) as run:
        for phase in run:
            phases.append(phase)
            if is_terminal(sys.stderr):
                print(f"simulated: {phase.name}", file=sys.stderr)
    if as_json:
        print_json({"phases": [dataclasses.asdict(phase) for phase in phases]})
        return 0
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
    return 0


def _document(summary: Summary, elapsed: float, failed: Report | None) -> Json:
    document: dict[str, Json] = {
        "seeds": summary.seeds,
        "steps": summary.steps,
        "calls": summary.calls,
        "virtual_seconds": round(summary.time, 3),
        "seconds": round(elapsed, 3),
        "coverage": dict(summary.coverage),
        "never": list(summary.never),
        "violation": None,
    }
    if failed is not None:
        document["violation"] = {
            "seed": failed.seed,
            "nodes": failed.nodes,
            "rule": failed.rule,
            "problem": failed.problem,
            "actions": [str(action) for action in failed.actions],
            "trace": list(failed.trace),
        }
    return document


def _print(summary: Summary, elapsed: float, failed: Report | None, rules: Mapping[str, str], option: str) -> None:
    if failed is not None:
        for line in failed.trace:
            print(line)
        print(f"\nseed {failed.seed}, {failed.nodes} nodes: {failed.problem}")
        print(f"the rule: {rules.get(failed.rule, failed.rule)}")
        print(f"shortest run found: {failed.steps} steps, {len(failed.actions)} actions; above is its trace")
        print(f"again: orbit-lite sim {option}--seeds 1 --first-seed {failed.seed} --nodes {failed.nodes}")
        return
    print_table(
        ["what happened", ">times"],
        [(name, times) for name, times in sorted(summary.coverage.items(), key=lambda item: (-item[1], item[0]))],
    )
    print()
    print_pairs(
        [
            ("seeds", f"{summary.seeds}, no rule was broken"),
            ("steps", summary.steps),
            ("client calls", summary.calls),
            ("virtual time", f"{summary.time / 3600:.2f} h"),
            ("time", f"{elapsed:.1f} s"),
            ("never happened", ", ".join(summary.never) or "nothing was left out"),
        ]
    )
