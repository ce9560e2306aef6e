"""The tracebacks and times of failed steps and runs, which are saved for operators.

These rows lie apart from those of runs and steps. So a replay never reads them, a step that succeeds has none, and no
caller or workflow gets them. Earlier releases would never delete them, so they belong to `STEPS_VERSION` 3.

    key                                 the row is that of
    uid, `RunRow.first`                 the workflow's own code
    uid, `RunRow.first`, step, slot     an attempt of a step

An attempt has no traceback if its node crashed, or the cluster could not serve it.

Secrets in the URLs of a step's error are also redacted in logs, commands and the admin page.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from orbit_lite.actors.runs.encoding import Row
from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.turns.declared import key_of_position

#: The failed attempts that a step keeps: the first one, and the latest ones.
MAX_FAILURES: Final = 10


@dataclass(slots=True)
class Failure(Row):
    """The saved details of an exception that has failed a step's attempt, or a whole workflow run.

    Times are Unix milliseconds.
    """

    TEXTS = ()
    ADDED = frozenset({"node", "exception"})

    traceback: str
    ended: int
    #: The attempt's number, from 1. It begins anew when the run is retried.
    attempt: int = 0
    #: The `StepRow.spent` at that time.
    spent: int = 0
    #: When the attempt fell due.
    began: int = 0
    #: When the next attempt was to begin; 0: none follows.
    due: int = 0
    problem: str = ""
    #: The node that has made the attempt, and the `class_path` of its exception. Release 0.4.0 has saved neither.
    node: str = ""
    exception: str = ""

    @property
    def serial(self) -> int:
        """The attempt's number among all attempts of its step, from 1. It keeps growing when the run is retried."""
        return self.spent + self.attempt


def class_path(error: BaseException) -> str:
    """Return the module and the name of an exception's class."""
    return f"{type(error).__module__}.{type(error).__qualname__}"


def run_failure_key(run: RunRow) -> bytes:
    """Return the key of the row that stores the exception which has ended a run.

    Each time the run begins anew with `start_over`, it gets a higher key. So the rows of its failures from before
    `start_over` sort before this key.
    """
    return bytes.fromhex(run.uid) + key_of_position(run.first)


def step_failures_prefix(run: RunRow, step: StepRow) -> bytes:
    """Return the prefix of the row keys under which a step's failed attempts are saved.

    The prefix is made from the step's name and its `count`, which tells apart the steps of that name. It does not use
    the step's number (its position in the run), because that may change.
    """
    return run_failure_key(run) + sha256(f"{step.count} {step.name}".encode()).digest()[:16]


def step_failure_key(run: RunRow, step: StepRow, failure: Failure) -> bytes:
    """Return the key of the row that stores a failed attempt of a step.

    The first attempt has a key of its own. Later attempts cycle through a fixed number of keys. Each new row therefore
    overwrites an old row, and no row has to be deleted.
    """
    slot = 0 if failure.serial == 1 else 1 + failure.serial % (MAX_FAILURES - 1)
    return step_failures_prefix(run, step) + bytes([slot])
