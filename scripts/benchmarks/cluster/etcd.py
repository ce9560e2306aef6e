"""The cost of the etcd client, beside python-etcd3 on grpcio: puts, and the events of one watch.

Both talk to the same etcd of one member, which runs on other CPUs. etcd cannot write as fast as a watch reads, so the
watch replays history: transactions of 100 puts each.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.processes import Contender, Process, available, halves
from benchmarks.run import OURS, Run, Step
from orbit_lite.etcd import Etcd, Put
from orbit_lite.testing.etcd import LocalEtcd

SCENARIO, PEER = "etcd", "python-etcd3"
IN_FLIGHT = (1, 64)
WATCH = "events of one watch"
VALUE = 256  # bytes, as in etcd's own benchmark
PER_REVISION = 100


def etcd(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS)
    if run.etcd is None:
        run.results.note(SCENARIO, OURS, "no program etcd on PATH, see --etcd")
        return
    if find_spec("etcd3") is None:
        run.results.note(SCENARIO, OURS, "nothing to compare with: pip install etcd3")
    else:
        contenders.append(Contender(PEER, PEER, sys.executable))
    stack, clients = ExitStack(), dict[str, Process]()
    revisions = 10 if run.quick else 500

    def start() -> None:
        run.closing.append(stack.close)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-etcd-")))
        server = asyncio.run(LocalEtcd(folder, program=str(run.etcd)).__aenter__())
        stack.callback(lambda: asyncio.run(server.close()))
        of_server, of_client = halves(available())
        for thread in Path(f"/proc/{server.pids[0]}/task").iterdir() if of_server else ():
            os.sched_setaffinity(int(thread.name), of_server)  # type: ignore[attr-defined, unused-ignore]
        asyncio.run(write_history(server.url, revisions))
        for each in contenders:
            clients[each.name] = Process(
                each.python, "benchmarks.cluster.etcd_side", each.kind, server.url, cpus=of_client
            )
            stack.callback(clients[each.name].end)

    def measure(case: str, contender: Contender, repeat: int, do: str, **arguments: object) -> None:
        if repeat == 0:
            clients[contender.name].ask(do, **arguments)
        run.results.add(SCENARIO, case, contender.name, clients[contender.name].ask(do, **arguments))

    yield "etcd: start", start
    cases = {WATCH: partial(measure, do="watch", events=revisions * PER_REVISION)}
    for count in IN_FLIGHT:
        cases[f"put, {count} in flight"] = partial(measure, do="put", in_flight=count, seconds=run.seconds, size=VALUE)
    for case, step in cases.items():
        for repeat, contender in run.interleaved(contenders):
            yield f"etcd: {case}, {contender.name}", partial(step, case, contender, repeat)
    yield "etcd: end", stack.close


async def write_history(url: str, revisions: int) -> None:
    async with Etcd(url) as client:
        for _ in range(revisions):
            await client.txn(then=[Put(f"watched/{number}", bytes(VALUE)) for number in range(PER_REVISION)])
