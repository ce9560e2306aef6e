"""Finds a shorter run that breaks the same rule, by delta debugging (Zeller and Hildebrandt 2002).

A run consists of its actions, its clients and its length. Leaving out an action changes everything after it, so each
attempt is a new run, and counts if it breaks the same rule. Actions that it did not reach are then left out as well.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from orbit_lite.testing.simulation.kernel.driver import Action, Plan, Report


def shrink(report: Report, run: Callable[[Plan], Report], *, attempts: int = 300) -> Report:
    """Return the report of the shortest run found that breaks the same rule as `report`.

    Args:
        run: runs the same seed with a plan.
        attempts: the most runs to try.
    """
    best, left = _as_plan(report, report), attempts

    def try_plan(plan: Plan) -> bool:
        nonlocal best, left
        if left <= 0:
            return False
        left -= 1
        found = run(plan)
        if found.rule != report.rule or _size(found) > _size(best):
            return False
        best = _as_plan(found, report)
        return True

    try_plan(best.plan)
    try_plan(replace(best.plan, calm=True))
    while best.plan.clients > 1 and try_plan(replace(best.plan, clients=best.plan.clients - 1)):
        pass
    pieces = 2
    while left > 0 and best.actions:
        for plan in _without_a_piece(best.plan, best.actions, pieces):
            if try_plan(plan):
                pieces = max(2, pieces - 1)
                break
        else:
            if pieces >= len(best.actions):
                break
            pieces = min(len(best.actions), pieces * 2)
    return best


def _size(report: Report) -> tuple[int, int]:
    return len(report.actions), report.steps


def _as_plan(found: Report, first: Report) -> Report:
    """Return a copy of `found`, the report of a failed run, whose plan omits what the run did not need.

    The new plan lists only the actions that were applied. It stops injecting faults right after the step at which the
    run failed, unless the old plan stopped earlier.

    Args:
        first: the report with which shrinking began. The new plan never has more steps than that report's plan.
    """
    steps = min(found.steps + 1, found.plan.steps, first.plan.steps)
    return replace(found, plan=replace(found.plan, actions=found.actions, steps=steps))


def _without_a_piece(plan: Plan, actions: tuple[Action, ...], pieces: int) -> Iterator[Plan]:
    size = len(actions)
    for piece in range(pieces):
        start, end = piece * size // pieces, (piece + 1) * size // pieces
        if start < end:
            yield replace(plan, actions=actions[:start] + actions[end:])
