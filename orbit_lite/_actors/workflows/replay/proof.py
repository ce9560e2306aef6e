"""Decides, before any effect, whether changed code fits a run.

A request that stands before saved rows, and has none itself, was added. It may run if the code reaches those rows
whatever it returns. Trials show that: further replays, in which added requests get each kind of answer and do not run.

Trials also settle the doubts about steps whose objects hold other data; see `identity.comparison`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from itertools import islice

from orbit_lite._actors.workflows.replay.history import ADVICE, Findings
from orbit_lite._actors.workflows.replay.identity.comparison import Reason
from orbit_lite._actors.workflows.replay.replay import Replay
from orbit_lite._actors.workflows.replay.trials import Trial, catch_up

#: Trials for one proof.
_MOST_TRIALS = 32
#: Steps that must come out equal in further replays, before the data of their name count as stable. A single replay
#: of a few steps would often draw the same `random.choice` again.
_EQUAL_STEPS = 32


async def replayed(begin: Callable[[Findings], Replay]) -> Replay:
    """Return a replay that has got all saved outcomes that it can, or has a `misfit`. Raises what `begin` raises."""
    findings = Findings()
    replay = await _settled(begin, findings)
    # If steps have only changed their order, each may find its own row by its data.
    moved = replay.comparison.moved_names() if replay.misfit else set()
    while moved - findings.reordered:
        findings.reordered |= moved
        try:
            by_data = await _settled(begin, findings)
        except BaseException:
            replay.close()
            raise
        if not by_data.misfit:
            replay.close()
            return by_data
        moved = by_data.comparison.moved_names()
        by_data.close()
    return replay


async def _settled(begin: Callable[[Findings], Replay], findings: Findings) -> Replay:
    """Replay until a replay has found out nothing new."""
    while True:
        known, replay = findings.count, begin(findings)
        try:
            await catch_up(replay)
            masked = replay.comparison.masked_names()
            if masked:
                findings.by_given_data |= masked
                replay.close()
                continue
            await _settle_doubts(replay, partial(_caught_up_trial, replay))
            if replay.has_unproven_additions or (replay.history.retimed and not replay.is_disputed):
                await _prove_additions(replay)
        except BaseException:
            replay.close()
            raise
        if findings.count == known:
            return replay
        replay.close()


async def prove(replay: Replay) -> None:
    """Allow the fresh requests of a replay, or set its `misfit`."""
    await _settle_doubts(replay, partial(_caught_up_trial, replay))
    if replay.has_unproven_additions:
        await _prove_additions(replay)


# ---------------------------------------------------------------- steps with other data


async def _settle_doubts(replay: Replay, repeat: Callable[[], Awaitable[Replay]]) -> None:
    """Dismiss the doubts of a replay, or make the gravest its `misfit`. repeat: replays as far once more."""
    comparison = replay.comparison
    if replay.misfit:  # random data may have led steps to the wrong rows
        await _find_unstable(replay, comparison.suspects, repeat)
    while (doubt := comparison.doubt) is not None:
        await _find_unstable(replay, {doubt.row.name}, repeat)
        if doubt.reason is Reason.SPARE:
            replay.settle_spare(doubt.request)
            await catch_up(replay)
        elif doubt.row.name not in replay.history.findings.unstable:
            if not replay.misfit:
                replay.misfit = doubt.problem
                replay.is_disputed = doubt.reason is Reason.DEPLOY
            return


async def _find_unstable(replay: Replay, names: set[str], repeat: Callable[[], Awaitable[Replay]]) -> None:
    """Add to the findings those of these names whose steps have other data in further replays."""
    unstable = replay.history.findings.unstable
    equal_steps = dict.fromkeys(names - unstable, 0)
    while equal_steps:
        trial = await repeat()
        for name in list(equal_steps):
            # One of the two replays may have stopped earlier.
            second = trial.comparison.asked[name][: len(replay.comparison.asked[name])]
            first = replay.comparison.asked[name][: len(second)]
            if sorted(first) != sorted(second):
                unstable.add(name)
            equal_steps[name] += max(len(first), 2) if first == second else 2
            if name in unstable or equal_steps[name] >= _EQUAL_STEPS:
                del equal_steps[name]
        await asyncio.sleep(0)


async def _caught_up_trial(replay: Replay) -> Replay:
    """Return a closed trial that has got the outcomes up to now."""
    with closing(replay.again()) as trial:
        await catch_up(trial)
    return trial


async def _answered_trial(replay: Replay, plan: list[int]) -> Replay:
    """Return a closed trial that has also got these answers to its added requests."""
    with closing(replay.again()) as trial:
        await Trial(trial, plan).run()
    return trial


async def foretell(replay: Replay) -> tuple[str, bool]:
    """Look for a step with other data whose name does not repeat yet, but will: the run is in a loop's first round.

    Returns:
        The problem with which the run will then pause, if any, and whether a trial has got that far.
    """
    doubts = replay.comparison.deployed
    await _find_unstable(replay, set(doubts), partial(_caught_up_trial, replay))
    names = sorted(doubts.keys() - replay.history.findings.unstable)
    if not names:
        return "", False
    has_ended = False
    plans: list[list[int]] = [[]]
    for plan in islice(plans, _MOST_TRIALS):
        with closing(replay.again()) as future:
            trial = Trial(future, plan)
            has_ended |= await trial.run_ahead()
        if future.comparison.doubt is not None and future.comparison.doubt.row.name in names:
            return future.comparison.doubt.problem, True
        plans.extend(trial.other_plans)
    return "" if has_ended else doubts[names[0]].problem, False


# ---------------------------------------------------------------- added requests


async def _prove_additions(replay: Replay) -> None:
    """Allow the added requests of a replay, or set its `misfit`."""
    abandoned, plans, proven = set(replay.history.unasked), [list[int]()], {one.name for one in replay.pending}
    for number, plan in enumerate(plans):
        known, trial = replay.history.findings.count, Trial(replay.again(), plan)
        try:
            problem = await trial.run()
            if not problem and (trial.replay.shortfall() or number == _MOST_TRIALS):
                problem = replay.shortfall() or trial.replay.shortfall()
                if number:
                    problem += f", and its way from there depends on a new result: {ADVICE}"
            masked = trial.replay.comparison.masked_names()
            if masked:  # the same trial follows, with this finding
                replay.history.findings.by_given_data |= masked
                await _prove_additions(replay)
                return
            if not problem and trial.replay.comparison.doubt is not None:
                await _settle_doubts(trial.replay, partial(_answered_trial, replay, plan))
                problem = trial.replay.misfit
        finally:
            trial.replay.close()
        if problem and replay.history.findings.count > known:
            await _prove_additions(replay)
            return
        if problem:
            if not replay.misfit:
                replay.misfit = problem
                replay.is_disputed = trial.replay.is_disputed
            return
        plans += trial.other_plans
        abandoned &= trial.replay.history.unasked.keys()
        proven |= {one.name for one in trial.answered}
    replay.proven = proven
    replay.history.abandon(abandoned)
    await catch_up(replay)
