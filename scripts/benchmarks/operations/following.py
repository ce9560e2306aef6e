"""`follow`: durable calls on three nodes while `backup --follow` runs on the same machine, and without it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache, partial

from benchmarks.actors.commit import KEYS, QUICK_KEYS, Nodes
from benchmarks.actors.durable import IN_FLIGHT
from benchmarks.processes import Contender, SideFailed, environment
from benchmarks.run import OURS, Run, Step

FOLLOW, NONE = "follow", "no backup"
CASES = {f"{count} in flight": count for count in (IN_FLIGHT, 1)}


@contextmanager
def _followed(nodes: Nodes) -> Iterator[None]:
    """Run the backup, which has caught up when the block begins."""
    command = [sys.executable, "-m", "orbit_lite", "backup", "--follow", "backup", "--json", "--endpoint", nodes.url]
    with subprocess.Popen(command, cwd=nodes.folder, env=environment(), stdout=subprocess.PIPE) as backup:
        try:
            if backup.stdout is None or not any(b"up to date" in line for line in backup.stdout):
                raise SideFailed(f"the backup ended with status {backup.wait()}")
            yield
            if backup.poll() is not None:
                raise SideFailed(f"the backup ended early, with status {backup.returncode}")
        finally:
            backup.kill()


def follow(run: Run) -> Iterator[Step]:
    ours, ending = Contender(OURS, OURS), ExitStack()
    run.closing.append(ending.close)

    @cache
    def cluster() -> Nodes:
        nodes = Nodes(ours, 3, QUICK_KEYS if run.quick else KEYS, ending)
        nodes.run("call", IN_FLIGHT, run.warm_up(ours))
        return nodes

    def measure(case: str, name: str) -> None:
        with _followed(cluster()) if name == OURS else nullcontext():
            run.results.add(FOLLOW, case, name, cluster().measure("call", CASES[case], run.seconds))

    run.results.note(FOLLOW, OURS, "three nodes, the same for both; the backup shares their cores and their disk")
    for case in CASES:
        for _, contender in run.interleaved([ours, Contender(NONE, NONE)]):
            yield f"{FOLLOW}: {case}, {contender.name}", partial(measure, case, contender.name)
    yield f"{FOLLOW}: end", ending.close
