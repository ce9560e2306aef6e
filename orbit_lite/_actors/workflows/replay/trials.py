"""Finds out where a workflow's code would go, by a replay whose requests get made-up answers and do not run."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Sequence
from itertools import accumulate
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from orbit_lite._actors.workflows.replay.history import ADVICE, LIMIT, Request
from orbit_lite._actors.workflows.replay.replay import Replay

#: Outcomes that are replayed before other tasks get their turn.
_IN_A_ROW = 200
#: Answers in a row that lead a trial to no saved row.
_MOST_ANSWERS = 100


async def catch_up(replay: Replay) -> None:
    """Give the code the saved outcomes that it asks for."""
    count = 0
    while replay.advance():
        count += 1
        if not count % _IN_A_ROW:
            await asyncio.sleep(0)


class _Unknown:
    """Stands for any result but None. The trial chooses whether it is true, how it compares, and its class."""

    def __init__(self, trial: Trial, name: str, classes: list[type]) -> None:
        self._trial, self._name, self._uses = trial, name, 0
        self._classes = classes

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """`isinstance` and `match` ask for this."""
        return self._trial.choose((self._name, type), [*self._classes, _Unknown])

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


class Trial:
    """plan: which option it takes at each of its first choices. other_plans: lead to the options that it has left."""

    def __init__(self, replay: Replay, plan: list[int]) -> None:
        self.replay = replay
        self.other_plans: list[list[int]] = []
        self.answered: set[Request] = set()
        self._plan = plan
        self._looks_ahead = False
        self._chosen: dict[object, int] = {}

    def choose(self, key: object, options: Sequence[Any]) -> Any:
        """Return one of the options, and the same for the same key."""
        if key not in self._chosen:
            path = [*self._chosen.values()]
            self._chosen[key] = self._plan[len(path)] if len(path) < len(self._plan) else 0
            if len(path) >= len(self._plan) and (self._looks_ahead or self.replay.shortfall()):
                self.other_plans += [[*path, other] for other in range(1, len(options))]
        return options[self._chosen[key]]

    def _answer(self, request: Request) -> object:
        returns = _return_annotation(request.function)
        if returns in (None, NoneType, "None") or request.kind in ("sleep", "slot"):
            return None
        if returns in (bool, "bool"):
            return self.choose((request.name, bool), (False, True))
        if isinstance(returns, enum.EnumType):
            return self.choose((request.name, returns), list(returns))
        return self.choose(None, (None, _Unknown(self, request.name, _classes_in(returns))))

    async def run_ahead(self) -> bool:
        """Answer all requests, also past the saved rows. Return whether the code has reached its end."""
        replay = self.replay
        self._looks_ahead = True
        await catch_up(replay)
        for _ in range(_MOST_ANSWERS):
            waiting = [request for request in replay.pending if request.target != LIMIT]
            if not waiting or replay.has_stopped or replay.comparison.doubt is not None:
                break
            request = min(waiting, key=lambda request: request.due)
            replay.suppose(request, self._answer(request))
            await catch_up(replay)
        main = replay.main
        return main.done() and not main.cancelled() and not isinstance(main.exception(), Exception)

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


def _return_annotation(function: Any) -> Any:
    """Return what a step's function says that it returns: as text if that names local classes, and Any if unknown."""
    try:
        annotation = function.__annotations__["return"]
    except (AttributeError, KeyError, NameError):
        return Any
    try:
        return get_type_hints(function)["return"]
    except Exception:  # noqa: BLE001  # an annotation is the user's code
        return annotation


def _classes_in(annotation: Any) -> list[type]:
    """Return the classes that an annotation allows, except that of None."""
    members = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else [annotation]
    classes = [get_origin(member) or member for member in members]
    return [cls for cls in classes if isinstance(cls, type) and cls not in (NoneType, Any)]
