"""What programs do with a message of real size, a page of 100 orders: conversions, comparisons and whole calls.

Client and server share one process. Each round takes the fastest turn of each library, and the slower of our two styles
of classes. The peer of a JSON call is FastAPI with pydantic's compiled core.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from importlib.util import find_spec

from benchmarks.processes import Process
from benchmarks.run import OURS, Run, Step

SCENARIO = "messages"
PEER = "its peer"
#: Their peer is google.protobuf with its C extension.
OPERATIONS = (
    "build and encode",
    "decode and read",
    "`to_json`",
    "`from_json`",
    "`to_dict`",
    "`from_dict`",
    "a dict to a Struct's bytes",
    "a Struct's bytes to a dict",
    "encode 8,000 ids below 100,000",
    "`==`",
    "`deepcopy`",
)
JSON_CALL = "a whole JSON call ÷ FastAPI"
GRPC_CALL = "gRPC replies of 18 KB per CPU second ÷ grpc.aio"
CASES = (*OPERATIONS, JSON_CALL, GRPC_CALL)


def messages(run: Run) -> Iterator[Step]:
    if missing := [name for name in ("grpc_tools", "fastapi") if find_spec(name) is None]:
        run.results.note(SCENARIO, OURS, f"not installed: {', '.join(missing)}")
        return
    processes: list[Process] = []

    def start() -> None:
        processes.append(Process(sys.executable, "benchmarks.network.messages_side"))
        run.closing.append(processes[0].end)

    def measure(case: str) -> None:
        *styles, peer = processes[0].ask("measure", case=case, seconds=run.seconds)
        run.results.add(SCENARIO, case, OURS, {"cpu_us": max(styles)})
        run.results.add(SCENARIO, case, PEER, {"cpu_us": peer})

    def end() -> None:
        processes[0].end()

    yield f"{SCENARIO}: start", start
    for _ in range(run.repeats):
        for case in CASES:
            yield f"{SCENARIO}: {case}", partial(measure, case)
    yield f"{SCENARIO}: end", end
