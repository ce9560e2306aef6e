"""What has happened in a run, in the user's terms: calls, steps, commits and faults."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from orbit_lite.actors.runs.layout import RUNS, STEPS
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change

#: Lines at the end that are always shown, and faults before them.
_LAST_LINES, _EARLIER_FAULTS = 25, 5
#: Characters of a value, and of a line.
_VALUE, _LINE = 60, 150


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 1] + "…"


def text_of(value: object) -> str:
    """Return a value as a trace shows it."""
    return _cut(re.sub(r"<(?:[\w.]+\.)?(\w+) object at 0x\w+>", r"<\1>", repr(value)), _VALUE)


def name_of(actor: AddressableReference) -> str:
    """Return an actor as a trace shows it."""
    key = actor.key.value
    return f"{actor.addressable_type}({'' if key is None else text_of(key)})"


def time_of(seconds: float) -> str:
    """Return a time as a trace shows it."""
    unit, size = ("d", 86_400) if seconds >= 86_400 else ("h", 3_600) if seconds >= 3_600 else ("s", 1)
    return f"{seconds / size:.3f} {unit}"


class Trace:
    """The log of calls, steps, commits and faults that a failed `@simulate` test shows.

    Args:
        now: returns the seconds since the simulation began.

    Attributes:
        runs: the last saved row of each workflow run, by its actor and id.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.runs: dict[tuple[str, str], RunRow] = {}
        self.is_closed = False
        self._now = now
        self._lines: list[tuple[str, bool]] = []
        self._states: dict[AddressableReference, bytes | None] = {}

    def add(self, who: str, what: str, *, is_fault: bool = False) -> None:
        """Add a line to the trace that says what `who` does at the current virtual time."""
        line = f"{time_of(self._now()):>10}  {who:<5} {' '.join(what.split())}"
        if not self.is_closed:
            self._lines.append((_cut(line, _LINE), is_fault))

    def add_commit(self, change: Change) -> None:
        """Add a line that describes what a commit has saved for one actor."""
        if parts := list(self._parts_of(change)):
            self.add("log", f"commits {name_of(change.actor)}: {', '.join(parts)}")

    def _parts_of(self, change: Change) -> Iterator[str]:
        for name, space in change.spaces.items():
            values = [value for value in space.rows.values() if value is not None]
            if name == STEPS:
                yield from (f"{step.kind} {step.name!r} {step.status}" for step in map(StepRow.read, values))
            elif name == RUNS:
                for run in map(RunRow.read, values):
                    if run.is_claim:
                        continue
                    self.runs[name_of(change.actor), run.id] = run
                    yield f"{run.method} is {run.status}" + (f" ({run.problem})" if run.problem else "")
            elif " " not in name:  # the others are the library's
                yield f"a change of {name}"
        yield from (f"later({call.method!r})" for call in change.later if not call.method.startswith("$"))
        if change.version != change.read and change.state != self._states.get(change.actor, b"{}"):
            self._states[change.actor] = change.state
            yield "its deletion" if change.state is None else f"state {change.state.decode(errors='replace')}"

    def lines(self) -> list[str]:
        """Return the lines of the trace that a failed test shows.

        These are its last `_LAST_LINES` lines. Of the lines before them, only the most recent faults are included.
        """
        earlier, last = self._lines[:-_LAST_LINES], self._lines[-_LAST_LINES:]
        faults = [line for line, is_fault in earlier if is_fault][-_EARLIER_FAULTS:]
        gap = [f"{'…':>10}  {len(earlier) - len(faults)} lines are left out"] if len(earlier) > len(faults) else []
        return [*faults, *gap, *(line for line, _ in last)]
