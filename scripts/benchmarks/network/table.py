"""A large structured message: the client builds 250 rows, the server returns them, and the client reads every field.

It measures the fast path `codec.rows`, which the nested messages of other scenarios do not take.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks.network.unary import measured
from benchmarks.run import OURS, REFERENCE, Run, Step

SCENARIO = "table"
CASE = "echo of 250 rows (10 KB)"


def table(run: Run) -> Iterator[Step]:
    contenders = [replace(one, kind=f"{one.kind} table") for one in run.of_kind(OURS, REFERENCE)]
    own = replace(run, contenders=contenders, pairs={}, closing=[])
    run.closing.append(own.end)
    yield from measured(own, SCENARIO, CASE, SCENARIO, 1)
    yield f"{SCENARIO}: end", own.end
