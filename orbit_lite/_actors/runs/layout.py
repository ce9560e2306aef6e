"""The names of the `spaces`, and what their headers tell. A node needs these even if it never reads a run."""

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
SCHEDULES: Final = "workflow schedules"
#: The only space of a queue's actor.
QUEUE: Final = "queue rows"


def open_in(header: bytes | None) -> int:
    """Return how many runs have not ended, by the header of RUNS."""
    return int(header or 0)
