"""Decides, before any effect, whether changed code fits a run.

A request that stands before saved rows, and has none itself, was added. It may run if the code reaches those rows
whatever it returns. Trials show that: further replays, in which added requests get each kind of answer and do not run.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any

from orbit_lite._actors.workflows.history import ADVICE, LIMIT, Findings, Request
from orbit_lite._actors.workflows.replay import Replay

#: Outcomes that are replayed before other tasks get their turn.
_IN_A_ROW = 200
#: Answers in a row that lead a trial to no saved row, and trials for one proof.
_MOST_ANSWERS, _MOST_TRIALS = 100, 32


async def replayed(begin: Callable[[Findings], Replay]) -> Replay:
    """Return a replay that has got all saved outcomes that it can, or has a `misfit`. Raises what `begin` raises."""
    findings = Findings()
    while True:
        known, replay = findings.count, begin(findings)
        try:
            await catch_up(replay)
            if replay.needs_proof or replay.history.retimed:
                await prove(replay)
        except BaseException:
            replay.close()
            raise
        if findings.count == known:
            return replay
        replay.close()


async def catch_up(replay: Replay) -> None:
    """Give the code the saved outcomes that it asks for."""
    count = 0
    while replay.advance():
        count += 1
        if not count % _IN_A_ROW:
            await asyncio.sleep(0)


async def prove(replay: Replay) -> None:
    """Allow the added requests of a replay, or set its `misfit`."""
    abandoned, plans, proven = set(replay.history.unasked), [list[int]()], {one.name for one in replay.pending}
    for number, plan in enumerate(plans):
        known, trial = replay.history.findings.count, _Trial(replay.again(), plan)
        try:
            problem = await trial.run()
            if not problem and (trial.replay.shortfall() or number == _MOST_TRIALS):
                problem = replay.shortfall() or trial.replay.shortfall()
                if number:
                    problem += f", and its way from there depends on a new result: {ADVICE}"
        finally:
            trial.replay.close()
        if problem and replay.history.findings.count > known:
            await prove(replay)
            return
        if problem:
            replay.misfit = replay.misfit or problem
            return
        plans += trial.other_plans
        abandoned &= trial.replay.history.unasked.keys()
        proven |= {one.name for one in trial.answered}
    replay.proven = proven
    replay.history.abandon(abandoned)
    await catch_up(replay)


class _Unknown:
    """Stands for any result but None. The trial chooses whether it is true, and how it compares."""

    def __init__(self, trial: _Trial, name: str) -> None:
        self._trial, self._name, self._uses = trial, name, 0

    def _decide(self, *_: object) -> bool:
        self._uses += 1
        return bool(self._trial.choose((self._name, self._uses), (True, False)))

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return self

    def __call__(self, *_: object) -> Any:
        return self

    __bool__ = __eq__ = __lt__ = __le__ = __gt__ = __ge__ = __contains__ = _decide
    __hash__ = None  # type: ignore[assignment]
    __getitem__, __iter__ = __call__, None


class _Trial:
    """plan: which option it takes at each of its first choices. other_plans: lead to the options that it has left."""

    def __init__(self, replay: Replay, plan: list[int]) -> None:
        self.replay = replay
        self.other_plans: list[list[int]] = []
        self.answered: set[Request] = set()
        self._plan = plan
        self._chosen: dict[object, int] = {}

    def choose(self, key: object, options: Sequence[Any]) -> Any:
        """Return one of the options, and the same for the same key."""
        if key not in self._chosen:
            path = [*self._chosen.values()]
            self._chosen[key] = self._plan[len(path)] if len(path) < len(self._plan) else 0
            if len(path) >= len(self._plan) and self.replay.shortfall():
                self.other_plans += [[*path, other] for other in range(1, len(options))]
        return options[self._chosen[key]]

    def _answer(self, request: Request) -> object:
        if (returns := request.returns) in (None, "None") or request.kind == "sleep":
            return None
        if returns in (bool, "bool"):
            return self.choose((request.name, bool), (False, True))
        if isinstance(returns, enum.EnumType):
            return self.choose((request.name, returns), list(returns))
        return self.choose(None, (None, _Unknown(self, request.name)))

    async def run(self) -> str:
        """Answer added requests until the code has reached all rows, or cannot. Return a misfit, if there is one."""
        replay, history = self.replay, self.replay.history
        await catch_up(replay)
        in_vain = visits = 0
        while replay.is_behind and in_vain < _MOST_ANSWERS and not replay.has_stopped:
            in_vain += 1
            added = [one for one in replay.pending if one.target != LIMIT]
            for one in [one for one in added if one.work is not None] or sorted(added, key=lambda one: one.due)[:1]:
                if one in replay.pending and replay.is_behind:
                    unasked = len(history.unasked)
                    self.answered.add(one)
                    replay.suppose(one, self._answer(one))
                    await catch_up(replay)
                    if len(history.unasked) < unasked:
                        in_vain, visits = 0, len(replay.visits)
        problem = replay.misfit or self._past_round(visits)
        for one in list(history.retimed):  # the sleep to which its row belongs may follow
            if one in replay.pending and not replay.is_behind:
                replay.suppose(one, None)
        return problem

    def _past_round(self, count: int) -> str:
        """Return a misfit if, in the first visits, a branch comes back to a place with an added step in between."""
        visits = self.replay.visits[:count]
        # One line that runs both saved and added steps works through a list of them, so only their names can repeat.
        shared = {
            place for _, place, _, one in visits if one is not None and one.has_outcome and one not in self.answered
        }
        last: dict[object, tuple[int, int]] = {}
        added: dict[str, tuple[int, Request]] = {}  # the last one of a branch or its descendants
        for index, (branch, place, position, one) in enumerate(visits):
            step = one if one in self.answered and one.work is not None else None
            key = branch, place, step.name if step is not None and place in shared else ""
            before, then = last.get(key, (index, position))
            since, found = (index, step) if key[2] else added.get(branch, (-1, None))
            if then < position and before <= since:
                return f"the {found} is new in a loop, and would run for past rounds: {ADVICE}"
            last[key] = index, position
            if step is not None and place not in shared:
                added |= dict.fromkeys(accumulate(branch.split(), "{} {}".format), (index, step))
        return ""
