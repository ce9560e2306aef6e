"""Programs as trees of steps, and how they are drawn."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from random import Random

from tests.simulators.actors.programs.model import EDITS

#: The type of the actors, and their keys. Only the last one is ever erased.
PERFORMER = "Performer"
KEYS = ("a", "b", "c", "d", "e")

#: Kinds of steps, and how often each is drawn. `Interpreter` says what they do.
_KINDS = {
    "write": 5,
    "call": 7,
    "transact": 4,
    "sleep": 4,
    "fail": 2,
    "catch": 3,
    "gather": 3,
    "task_group": 2,
    "forget": 3,
    "wait_for": 1,
    "cancel": 2,
    "shield": 1,
    "read": 2,
    "stream": 2,
    "later": 1,
    "outcome": 1,
    "look": 3,
    "find": 2,
}
#: A run has many of one of these edits, which do harm only where they meet.
_FAVOURITES = ("slug", "slug", "clear dict", "clear list", "put")
_LOOKS = ("get", "contains", "length", "length", "item", "range", "range", "slice")
_QUERIES = ("tag", "slug", "both", "count", "second page", "all")
#: Every run has these. It leaves out some of the others, so that the rest meet more often.
_BASIC = ("write", "call", "transact", "sleep")
_IN_METHODS = ("forget", "transact", "sleep", "fail")
#: Most steps of a program, not counting those that only a body needs.
_SIZE = 16


@dataclass(frozen=True, slots=True, eq=False)
class Step:
    """One statement of a random program.

    Attributes:
        body: the steps within this step.
        key: the key of the actor that the step calls.
        id: the id of the step's transaction.
        variant: for a step that edits, reads or queries, which kind of edit, read or query it makes. `count` then holds
            the argument, such as the dict key to read.
    """

    kind: str
    body: tuple[Step, ...] = ()
    key: str = ""
    id: str | None = None
    seconds: float = 0.0
    count: int = 0
    is_read_only: bool = False
    variant: str = ""

    def __str__(self) -> str:
        details = (self.variant, self.key, self.id, self.seconds and f"{self.seconds:.4f} s", self.count)
        words = [self.kind, *(str(detail) for detail in details if detail), *["read-only"] * self.is_read_only]
        return " ".join(words) + (f" [{'; '.join(map(str, self.body))}]" if self.body else "")


def draw_weights(random: Random) -> dict[str, float]:
    """Draw the relative frequency of each kind of step and of edit, for the programs of one simulation run."""
    weights = _KINDS | EDITS
    kinds = [kind for kind in weights if kind in _BASIC or random.random() < (0.4 if kind == "erase" else 0.7)]
    weights[random.choice(_FAVOURITES)] *= 8
    return {kind: weights[kind] * random.uniform(0.5, 2.0) for kind in kinds}


def draw_program(random: Random, weights: Mapping[str, float], ids: tuple[str, ...]) -> Step:
    """Return a random program.

    Args:
        ids: the ids that the program's transactions may have.
    """
    return Step("sequence", _Drawing(random, weights).body(_Scope(ids), random.choice(("transact", "call", ""))))


@dataclass(frozen=True, slots=True)
class _Scope:
    """Describes what encloses the step that is being drawn for a random program.

    Attributes:
        ids: the ids that a new transaction may take here. The ids of the enclosing transactions are left out.
        key: the key of the actor whose method contains the step, or "" outside methods.
    """

    ids: tuple[str, ...]
    key: str = ""
    is_transaction: bool = False
    is_forgotten: bool = False


class _Drawing:
    def __init__(self, random: Random, weights: Mapping[str, float]) -> None:
        self._random = random
        self._weights = weights
        self._left = random.randint(3, _SIZE)

    def body(self, scope: _Scope, first: str = "") -> tuple[Step, ...]:
        """Return a random sequence of steps.

        Args:
            first: the kind of the first step, or "" for any kind.
        """
        steps = [self._step(scope, first)]
        while self._left > 0 and self._random.random() < 0.45:
            steps.append(self._step(scope))
        return tuple(steps)

    def _branches(self, scope: _Scope) -> tuple[Step, ...]:
        return tuple(Step("sequence", self.body(scope)) for _ in range(self._random.randint(2, 3)))

    def _method(self, scope: _Scope, *, writes: float = 0.7) -> tuple[Step, ...]:
        """Draw the steps of an actor's method.

        Most methods begin with a change of the state, which later shows whether the call has taken effect.
        """
        steps = [self._write(scope)] if self._random.random() < writes else []
        if self._random.random() < 0.5 and "look" in self._weights:
            steps.append(self._look())
        if self._left > 0:
            # Methods come late in a program, when few steps are left. These are the ones that matter most in them.
            kinds = [kind for kind in _IN_METHODS if kind in self._weights and self._random.random() < 0.25]
            steps += [self._step(scope, kind) for kind in kinds if kind != "fail"]
            steps += self.body(scope) if self._random.random() < 0.5 else ()
            steps += [Step("fail")] * ("fail" in kinds)
        return tuple(steps)

    def _write(self, scope: _Scope) -> Step:
        kinds = [kind for kind in EDITS if kind in self._weights and (kind != "erase" or scope.key == KEYS[-1])]
        [kind] = self._random.choices([*kinds, ""], [*map(self._weights.__getitem__, kinds), 2])
        return Step("write", variant=kind, count=self._random.randrange(4 if kind in ("tag", "slug") else 6))

    def _look(self) -> Step:
        return Step("look", variant=self._random.choice(_LOOKS), count=self._random.randrange(6))

    def _callee(self, scope: _Scope) -> _Scope:
        """Choose an actor to call, and return the scope of the called method.

        A method mostly calls actors whose keys sort after its own actor's key. That makes cycles of calls rare, which
        matters because a cycle may block until its timeout.
        """
        keys = [key for key in KEYS if key > scope.key]
        if not keys or scope.is_forgotten or self._random.random() < 0.02:
            keys = list(KEYS)
        key = self._random.choice(keys) if scope.key else min(self._random.choices(KEYS, k=2))
        return replace(scope, key=key, is_forgotten=False)

    def _kinds(self, scope: _Scope) -> Iterator[str]:
        for kind in filter(self._weights.__contains__, _KINDS):
            if kind in ("write", "look", "later"):
                fits = bool(scope.key)
            elif kind in ("call", "read", "stream"):
                fits = scope.key != KEYS[-1] or scope.is_forgotten
                fits &= kind != "stream" or not scope.is_transaction or scope.is_forgotten
            else:
                fits = kind != "outcome" or bool(scope.ids)
            if fits and (self._left > 0 or kind in ("write", "call", "sleep", "fail")):
                yield kind

    def _seconds(self) -> float:
        """Return a random duration between 0.3 ms (shorter than a message's delay) and 0.3 s (a long transaction)."""
        return 0.0003 * math.pow(1000, self._random.random() ** 1.5)

    def _step(self, scope: _Scope, kind: str = "") -> Step:
        random, kinds = self._random, list(self._kinds(scope))
        if kind not in kinds:
            kind = random.choices(kinds, [self._weights[kind] for kind in kinds])[0]
        self._left -= 1
        step = Step(kind)
        match kind:
            case "write":
                step = self._write(scope)
            case "look":
                step = self._look()
            case "find":
                step = Step(kind, variant=random.choice(_QUERIES), count=random.randrange(4))
            case "sleep":
                step = Step(kind, seconds=random.choice((0.0, 1.0, 1.0)) * self._seconds(), count=random.randint(0, 4))
            case "outcome":
                step = Step(kind, id=random.choice(scope.ids))
            case "call" | "read" | "later" | "stream":
                step = self._call(kind, scope)
            case "transact":
                step = self._transact(scope)
            case "gather" | "task_group":
                step = Step(kind, self._branches(scope), count=random.choice((0, 0, 1, 2)))
            case "forget":
                step = Step(kind, self._forgotten(replace(scope, is_forgotten=True)))
            case "wait_for":
                step = Step(kind, self.body(scope), seconds=self._seconds())
            case "cancel":
                step = Step(kind, self.body(scope), count=random.randint(1, 14))
            case "catch" | "shield":
                step = Step(kind, self.body(scope))
        is_caught = kind in ("call", "transact") and "catch" in self._weights and random.random() < 0.4
        return Step("catch", (step,)) if is_caught else step

    def _forgotten(self, scope: _Scope) -> tuple[Step, ...]:
        """Return random steps for a task that nobody awaits.

        Within an actor's method, these steps often try to change the actor's state several times, with pauses between.
        """
        if scope.key and self._random.random() < 0.4:
            pauses = [Step("sleep", seconds=self._seconds()) for _ in range(4)]
            return tuple(Step("catch", (pause, self._write(scope), self._look())) for pause in pauses)
        pause = (Step("sleep", seconds=self._seconds()),) * (self._random.random() < 0.5)
        return pause + self.body(scope, self._random.choice(("call", "")))

    def _transact(self, scope: _Scope) -> Step:
        random = self._random
        name = random.choice(scope.ids) if scope.ids and random.random() < 0.4 else None
        inner = replace(scope, ids=tuple(other for other in scope.ids if other != name), is_transaction=True)
        body: tuple[Step, ...] = (self._write(scope),) if scope.key and random.random() < 0.6 else ()
        body += self.body(inner, random.choice(("call", "call", "")))
        body += (Step("fail"),) * ("fail" in self._weights and random.random() < 0.2)
        step = Step("transact", body, id=name, seconds=self._seconds() if random.random() < 0.1 else 0.0)
        if "cancel" in self._weights and not scope.is_transaction and random.random() < 0.25:
            step = Step("cancel", (step,), count=random.randint(1, 14))
        if name is None or "outcome" not in self._weights or random.random() < 0.6:
            return step
        question = Step("forget", (Step("sleep", seconds=self._seconds()), Step("outcome", id=name)))
        return Step("sequence", (question, step))

    def _call(self, kind: str, scope: _Scope) -> Step:
        random = self._random
        if kind == "later":
            callee = _Scope(scope.ids, random.choice(KEYS))
            return Step(kind, self._method(callee), callee.key)
        callee = self._callee(scope)
        is_read_only = kind == "read" or (kind == "stream" and random.random() < 0.3)
        writes = 0.2 if is_read_only else 0.7
        if kind != "stream":
            return Step("call", self._method(callee, writes=writes), callee.key, is_read_only=is_read_only)
        parts = tuple(Step("sequence", self._method(callee, writes=writes)) for _ in range(random.randint(2, 4)))
        return Step(kind, parts, callee.key, count=random.randint(1, len(parts)), is_read_only=is_read_only)
