"""Handles completed steps whose function or objects hold other data in a replay than when the step ran.

Such a step keeps its saved outcome. The new data are either saved as accepted, or cause a warning.

A renamed field of a protobuf message can cause that warning, too, although only a name has changed.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from orbit_lite.actors.runs.rows import CANCEL, RunRow, StepRow
from orbit_lite.actors.workflows.activation.host import RunHost
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.actors.workflows.replay.requests import Request
from orbit_lite.errors import quote

_log = logging.getLogger("orbit_lite.actors")

#: Names of one run's steps that get a warning. A loop may give each of its steps another name.
_MAX_WARNINGS: Final = 10
#: Rows that surely fit into one turn.
_ROWS_PER_TURN: Final = 8


async def accept_if_cancelled(host: RunHost, run: RunRow, rows: Sequence[StepRow]) -> None:
    """If a run is being cancelled, let it go on even if a deploy has changed the data of its saved steps.

    Such a change can pause a run until an operator calls `resume`. For a cancelled run, the pause would only prevent
    its cleanup.
    """
    program = host.program
    is_deployed = any(row.program not in ("", program) for row in rows)
    if is_deployed and await host.rows.first_signal(run, CANCEL):
        run.accepted = program


async def keep_outcomes(ledger: Ledger) -> None:
    """Handle the replayed steps whose data, such as the fields of their arguments, differ from their saved rows.

    If an operator has accepted the difference with `resume`, save the new data's digests in the row. A later deploy
    then does not pause the run for the same difference. For any other difference, log a warning.
    """
    program = ledger.replay.history.program
    accepted: list[tuple[StepRow, StepRow | None]] = []
    for request, row in ledger.replay.comparison.differences:
        if ledger.run.accepted == program and row.program not in ("", program):
            renewed = replace(row, data=request.data, given_data=request.given_data, values=request.values)
            renewed.program = program
            accepted.append((renewed, None))
        else:
            _warn(ledger, request)
    for start in range(0, len(accepted), _ROWS_PER_TURN):
        rows = accepted[start : start + _ROWS_PER_TURN]
        await ledger.host.save(partial(ledger.host.rows.save_steps, ledger.run, rows))


def _warn(ledger: Ledger, request: Request) -> None:
    run = ledger.run
    if request.name in run.warned_steps or len(run.warned_steps) >= _MAX_WARNINGS:
        return
    run.warned_steps.append(request.name)  # it is saved when the run next waits
    _log.warning(
        "run %s of %s: the %s keeps its outcome, but its function or objects hold other data than when it ran. If they "
        "have a new id or time in each replay, take that from `self.context.uuid()` or `self.context.now()`. If a "
        "batch size or the items of a loop have changed, the run may skip or repeat work",
        quote(run.id),
        str(ledger.host),
        request,
    )
