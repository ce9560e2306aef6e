"""Each documented operation on messages, beside google.protobuf's pure backend, at a usual size and ten times that.

The figures of an operation on one sample, each the worse of both sizes:

- `generated`: our CPU ÷ the peer's, for the slower of the two styles of generated classes;
- `pool`: the same for the classes of a DescriptorPool;
- `growth`: our CPU for one message of ten times the size ÷ that for ten usual ones, for the worst kind of class.

Where the peer lacks an operation, its nearest one stands in, such as `MessageToDict` for `to_pydict`. Our `copy` is
shallow, unlike the peer's. A pool uses betterproto's own class for a `Struct`, which is slow to read, to assign and to
compare. `deepcopy` is slow on PyPy, whose JIT compiles a path for each combination of set fields, which takes longer
than the warm-up. A pool's message stays slow after that, because the copy includes its unset fields.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from benchmarks.network.message_samples import SAMPLES, write_samples
from benchmarks.processes import Contender, Process, environment
from benchmarks.run import OURS, Run, Step

SCENARIO = "message-operations"
#: The values of `generate --unset`. Each is also the name of its generated package.
STYLES = ("default", "none")
POOL = "pool"
PEER = "google"
OPERATIONS = (
    "construct",
    "assign",
    "read",
    "`encode`",
    "`decode`",
    "`bytes` and `len`",
    "`parse`",
    "`Any.pack` and `unpack`",
    "`==`",
    "`repr`",
    "`copy`",
    "`deepcopy`",
    "pickle",
    "`to_json`",
    "`from_json`",
    "`to_dict`",
    "`from_dict`",
    "`to_pydict`",
    "`from_pydict`",
    "JSON text, by the methods",
    "`to_text`",
    "`from_text`",
)
_PURE = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
#: The least rounds of a measurement. A compiler or a collector of garbage may interrupt several in a row.
_ROUNDS, _ROUNDS_WITH_COMPILER = 2, 5
#: The least rounds of a warm-up. PyPy compiles after a number of runs, which a dear operation is slow to reach.
_ROUNDS_TO_COMPILE = 15


def case(operation: str, sample: str) -> str:
    return f"{operation}: {sample}"


def message_operations(run: Run) -> Iterator[Step]:
    if find_spec("opentelemetry") is None or find_spec("opentelemetry.proto") is None:
        run.results.note(SCENARIO, OURS, "not installed: opentelemetry-proto")
        return
    processes: dict[str, Process] = {}

    def start() -> None:
        folder = tempfile.TemporaryDirectory()
        run.closing.append(folder.cleanup)
        write_samples(Path(folder.name))
        for style in STYLES:
            command = f"-m orbit_lite generate --unset {style} --descriptor-set schema.binpb -o {style}"
            subprocess.check_output([sys.executable, *command.split()], cwd=folder.name, env=environment())
        for contender in run.of_kind(OURS):
            side = "benchmarks.network.message_operations_side"
            processes[contender.name] = Process(contender.python, side, folder.name, variables=_PURE)
            run.closing.append(processes[contender.name].end)

    def work(contender: Contender, operation: str, sample: str, seconds: float, rounds: int) -> Any:
        ask = processes[contender.name].ask
        return ask("measure", operation=operation, sample=sample, seconds=seconds, rounds=rounds)

    def warm_up(contender: Contender, operation: str) -> None:
        for sample in SAMPLES:
            work(contender, operation, sample, run.warm_up(contender) / 2, _ROUNDS_TO_COMPILE)

    def measure(contender: Contender, operation: str) -> None:
        rounds = _ROUNDS_WITH_COMPILER if run.must_compile(contender) else _ROUNDS
        for sample in SAMPLES:
            usual, large = work(contender, operation, sample, run.seconds, rounds)
            run.results.add(SCENARIO, case(operation, sample), contender.name, _figures(usual, large))

    yield f"{SCENARIO}: start", start
    for contender in filter(run.must_compile, run.of_kind(OURS)):
        for operation in OPERATIONS:  # all come first, because they share code
            yield f"{SCENARIO}: warm up {operation}", partial(warm_up, contender, operation)
    for _, contender in run.interleaved(run.of_kind(OURS)):
        for operation in OPERATIONS:
            yield f"{SCENARIO}: {operation}", partial(measure, contender, operation)


def _figures(usual: dict[str, float], large: dict[str, float]) -> dict[str, float]:
    """Return the figures for the microseconds of each kind of class at both sizes."""
    ratios = {kind: max(usual[kind] / usual[PEER], large[kind] / large[PEER]) for kind in usual if kind != PEER}
    figures = {"generated": max(ratios[style] for style in STYLES)}
    figures["growth"] = max(large[kind] / usual[kind] for kind in ratios)
    if POOL in ratios:
        figures[POOL] = ratios[POOL]
    return figures
