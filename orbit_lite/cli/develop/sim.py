"""The command `sim`: simulate clusters in virtual time with many kinds of faults, one run for each seed."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli.options import WholeNumber, ended_by_sigterm, json_option
from orbit_lite.cli.output import is_terminal, print_json, print_pairs, print_table, unescaped
from orbit_lite.cli.problems import FAILED

if TYPE_CHECKING:
    from orbit_lite.model import Json
    from orbit_lite.testing.simulation import Report, Summary

_Command = TypeVar("_Command", bound=Callable[..., Any])

#: Seconds between two reports of progress: on a terminal, and in a log.
_TERMINAL_INTERVAL, _LOG_INTERVAL = 1.0, 30.0


def batch_options(command: _Command) -> _Command:
    """Add the options that `run_batch` takes to a command."""
    options = [
        click.option("--seeds", type=WholeNumber(1), default=100, show_default=True, help="Number of runs."),
        click.option("--first-seed", type=WholeNumber(0), default=0, show_default=True, help="Seed of the first run."),
        click.option("--nodes", type=WholeNumber(1, 9), help="Initial cluster size. Default: mostly 3 and 5 in turn."),
        click.option(
            "--steps", type=WholeNumber(1), default=2000, show_default=True, help="Events with faults in each run."
        ),
        click.option("--jobs", type=WholeNumber(1), help="Number of processes. Default: one for each processor."),
        click.option("--brief", is_flag=True, help="Do not shrink a failing run."),
        json_option,
    ]
    for option in reversed(options):
        command = option(command)
    return command


@click.command(short_help="Run simulated clusters with injected faults.")
@batch_options
def sim(**options: Any) -> int:
    """Test Raft in simulated clusters with many faults, one run for each seed.

    Messages are lost, duplicated or delayed; disks are slow, full or torn; processes crash, pause and restart;
    members come and go. All rules of Raft are checked after every step, and the clients' history is checked for
    linearizability. The first broken rule ends the simulation with exit status 1, its seed, and the shortest trace
    that was found.
    """
    from orbit_lite.testing.simulation import RULES, Summary, run_seed

    return run_batch("orbit-lite sim", run_seed, RULES, Summary(), **options)


def run_batch(
    command: str,
    run: Callable[..., Report],
    rules: Mapping[str, str],
    summary: Summary,
    *,
    seeds: int,
    first_seed: int,
    nodes: int | None,
    steps: int,
    jobs: int | None,
    brief: bool,
    as_json: bool,
) -> int:
    """Run the seeds of a simulator until one breaks a rule, print the outcome, and return the exit status.

    Args:
        command: what the user types to run this simulator.
        run: runs one seed.
        rules: what each rule says, by its name.
        summary: gets the report of each run.
    """
    from orbit_lite.testing.simulation import SimulationConfig, explain, run_seeds

    config = SimulationConfig(steps=steps)
    began = time.monotonic()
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
        if config != SimulationConfig():
            command += f" --steps {steps}"
        _print(summary, elapsed, shortest, rules, command)
    return FAILED if failed is not None else 0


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


def _print(summary: Summary, elapsed: float, failed: Report | None, rules: Mapping[str, str], command: str) -> None:
    if failed is not None:
        for line in failed.trace:
            print(line)
        print(f"\nseed {failed.seed}, {failed.nodes} nodes: {failed.problem}")
        print(f"the rule: {rules.get(failed.rule, failed.rule)}")
        print(f"shortest run found: {failed.steps} steps, {len(failed.actions)} actions; above is its trace")
        print(f"again: {command} --seeds 1 --first-seed {failed.seed} --nodes {failed.nodes}")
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
