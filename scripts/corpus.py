#!/usr/bin/env python3
"""Measure the codec on real messages, beside google.protobuf and an earlier release: `scripts/corpus.py --help`.

Each folder of the corpus is one set. It holds `schema.binpb` (from `protoc --include_imports -o`), `type` (the full
name of a message) and files `*.bin` with one such message each. Each runtime has a process of its own, and they take
turns. A figure is the lowest decile of the CPU time for the whole set.

The sets of docs/contributing/performance.md are cut from data on GitHub:

- Andrew-Dickinson/nyct-gtfs: 70 entities of a feed of New York's subway
- kubernetes/api: a Pod with every field filled
- onnx/onnx: 140 nodes of ResNet-50, without weights
- pyrosm/pyrosm: 700 nodes and 150 ways of Helsinki, from OpenStreetMap
- golang/go: 60 samples of the Go compiler's CPU profile
- substrait-io/consumer-testing: 12 plans of TPC-H
- temporalio/sdk-go: 15 recorded histories of workflows
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
from collections import defaultdict
from pathlib import Path

from benchmarks.processes import ROOT, Process, available

OPERATIONS = ("decode", "read", "encode", "to_dict")
ROUNDS = 30

#: Name → the argument of corpus_side.py, and the variables of its process.
Runtimes = dict[str, tuple[str, dict[str, str]]]
#: (operation, runtime) → milliseconds, by set.
Figures = dict[tuple[str, str], dict[str, float]]


def runtimes_of(against: Path | None) -> Runtimes:
    runtimes: Runtimes = {"default": ("default", {}), "unset none": ("none", {})}
    if against is not None:
        paths = os.pathsep.join(str(path) for path in (against, against / "gen", ROOT / "scripts"))
        runtimes["earlier"] = ("default", {"PYTHONPATH": paths, "PYTHONSAFEPATH": "1"})
    if sys.implementation.name == "cpython":
        runtimes["google C"] = ("google", {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "upb"})
    runtimes["google Python"] = ("google", {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"})
    return runtimes


def measure(folder: Path, runtimes: Runtimes, operations: list[str], seconds: float, figures: Figures) -> None:
    cpus = available()[-1:]  # the same for all, since the processors of a virtual machine differ in speed
    module = "benchmarks.network.corpus_side"
    processes = {
        name: Process(sys.executable, module, argument, str(folder), cpus=cpus, variables=variables)
        for name, (argument, variables) in runtimes.items()
    }
    try:
        counts = {name: process.ask("count") for name, process in processes.items()}
        if len(set(counts.values())) > 1:
            raise SystemExit(f"{folder.name}: the runtimes read different numbers of values: {counts}")
        timings: dict[tuple[str, str], list[float]] = defaultdict(list)
        for _ in range(ROUNDS):
            for operation in operations:
                for name, process in processes.items():
                    timings[operation, name] += process.ask(operation, seconds=seconds / ROUNDS)
    finally:
        for process in processes.values():
            process.end()
    for key, times in timings.items():
        figures[key][folder.name] = sorted(times)[len(times) // 10] * 1000


def print_table(operation: str, runtimes: Runtimes, figures: Figures) -> None:
    columns = [figures[operation, name] for name in runtimes]
    rows = [[f"{operation}, ms", *runtimes], ["---", *("---:" for _ in columns)]]
    rows += [[name, *(f"{column[name]:.3g}" for column in columns)] for name in columns[0]]
    rows.append(["geometric mean", *(f"{statistics.geometric_mean(column.values()):.3g}" for column in columns)])
    print("".join(f"| {' | '.join(row)} |\n" for row in rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sets", nargs="+", type=Path, metavar="SET_FOLDER")
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="also measure this checkout of a release")
    parser.add_argument("--operation", action="append", choices=OPERATIONS, help="only this one; repeat for more")
    parser.add_argument("--seconds", type=float, default=0.3, help="CPU time for each figure; give PyPy 2 or more")
    arguments = parser.parse_args()
    runtimes = runtimes_of(arguments.against and arguments.against.resolve())
    operations = arguments.operation or list(OPERATIONS)
    figures: Figures = defaultdict(dict)
    for folder in arguments.sets:
        measure(folder.resolve(), runtimes, operations, arguments.seconds, figures)
    for operation in operations:
        print_table(operation, runtimes, figures)


if __name__ == "__main__":
    main()
