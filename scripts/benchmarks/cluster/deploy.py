"""How long writes pause when a member of a replicated service stops, is killed or freezes, beside etcd.

Each side is three processes with default settings. Ours are written as docs/raft/first-member.md teaches,
without TLS. Each repeat has a new cluster, which goes through all five days. `--seconds` has no effect.

Each writer begins at another member, and tries the next member when an attempt fails or has taken a second. A put has
failed if no attempt succeeds in 5 s. It is lost if it was acknowledged, but a member lacks it afterwards. A kill and a
freeze cost an election timeout in both systems, and the limit of an attempt can round that pause up to whole seconds.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial

from benchmarks.cluster.raft import ETCD
from benchmarks.processes import Contender, Process
from benchmarks.run import OURS, Run, Step

SCENARIO = "deploy"
STOP_LEADER = "SIGTERM to the leader"
STOP_FOLLOWER = "SIGTERM to a follower"
ROLLING = "a rolling restart"
KILL_LEADER = "kill -9 of the leader"
FREEZE_LEADER = "a frozen leader"
DAYS = (STOP_LEADER, STOP_FOLLOWER, ROLLING, KILL_LEADER, FREEZE_LEADER)


def deploy(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    if run.etcd is None:
        run.results.note(SCENARIO, ETCD, "no program etcd on PATH, see --etcd: nothing to compare with")
    else:
        contenders.append(Contender(ETCD, ETCD, str(run.etcd)))
    for _, contender in run.interleaved(contenders):
        yield f"{SCENARIO}: {contender.name}", partial(measure, run, contender)


def measure(run: Run, contender: Contender) -> None:
    side = Process(sys.executable, "benchmarks.cluster.deploy_side")
    try:
        days = side.ask("measure", kind=contender.kind, program=contender.python, is_quick=run.quick)
    finally:
        side.end()
    for day, figures in days.items():
        run.results.add(SCENARIO, day, contender.name, figures)
