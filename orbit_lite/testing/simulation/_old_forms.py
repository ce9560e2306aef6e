"""Keeps the deprecated call signatures of `explain` and `Summary` working, with a warning."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from orbit_lite._compat import warn


def explain(new: Callable[..., Any], report: object, run: Callable[..., Any], **others: Any) -> Any:
    try:
        inspect.signature(run).bind_partial("seed", "nodes", plan=None, traced=True)
    except TypeError:
        warn("explain(report, run) with run(plan, traced)", "pass the options of run_seed instead")
        return new(report, run=lambda *_, plan, traced=False: run(plan, traced), **others)
    return new(report, run=run, **others)


def summary(new: Callable[..., None], self: object, *given: Any, **others: Any) -> None:
    warn("Summary with counts by position", "pass them by name")
    new(self, **dict(zip(("seeds", "steps", "time", "calls", "coverage"), given, strict=False)), **others)
