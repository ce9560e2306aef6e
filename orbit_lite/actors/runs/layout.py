"""The names of the row spaces in which an actor stores its runs; `spaces` describes their contents.

They have their own module because a node needs the names even if it never reads a run.
"""

from __future__ import annotations

from typing import Final

RUNS: Final = "workflow runs"
OPEN: Final = "workflow open"
STEPS: Final = "workflow steps"
FAILURES: Final = "workflow failures"
TRACES: Final = "workflow traces"
INBOX: Final = "workflow inbox"
SIGNALS: Final = "workflow signals"
KEYS: Final = "workflow keys"
#: The spaces that hold runs, and what belongs to them.
OF_RUNS: Final = frozenset({RUNS, OPEN, STEPS, FAILURES, TRACES, INBOX, SIGNALS, KEYS})
SCHEDULES: Final = "workflow schedules"
#: The only space of a queue's actor.
QUEUE: Final = "queue rows"
#: The name of the scheduled call that empties INBOX.
INBOX_CALL: Final = "signals of workflows"
#: Followed by a run's id, the name of the scheduled call that stops the run.
STOP_CALL: Final = "workflow stop "


def open_in(header: bytes | None) -> int:
    """Return how many runs of an actor have not ended.

    That number is saved in `header`, the header of the group of rows (RUNS) that stores the actor's runs.
    """
    return int(header or 0)
