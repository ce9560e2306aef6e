"""Commits a step's call of another actor while the run's own actor is busy.

To wait for that actor would hold the callee, for which it may be waiting in turn. So the commit carries the step's row
as a receipt: a scheduled call of the run's actor, the one thing that can be saved without a new version. A later turn
exchanges it for the row. The actor's epoch guards it, so each activation finds all receipts of earlier ones.
"""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import replace
from typing import cast

from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.turns.writers import Turns
from orbit_lite._values.arguments import render_arguments
from orbit_lite.errors import CommitRefused
from orbit_lite.model import Change, ChangeSet, LaterCall
from orbit_lite.model._rows import ActorPage, GetActors
from orbit_lite.model.messages import WORKFLOW

#: Milliseconds until a receipt is delivered, which deletes it if its run was terminated meanwhile.
_DELAY = 86_400_000
#: Proposals of one commit. Only its text says which actor a refusal is for.
_ATTEMPTS = 30
_NAME = "workflow receipt "


def receipt_name(run: RunRow, row: StepRow) -> str:
    """Return the name of the scheduled call that stands for a row."""
    return f"{_NAME}{run.uid} {row.number}"


class Receipts:
    """Those of one activation. open: the transactions whose receipts may exist, with the uids of their runs."""

    def __init__(self, turns: Turns) -> None:
        self.open: dict[str, str] = {}
        self._turns = turns
        self._inherited: set[str] | None = None  # uids

    async def commit(self, run: RunRow, row: StepRow, changes: ChangeSet) -> None:
        """Commit changes with a receipt. Raises as `Records.commit`."""
        arguments, turns = render_arguments(["receipt", run.id, row.to_bytes().decode()]), self._turns
        due = turns.records.now() + _DELAY
        await self.commit_call(
            LaterCall(receipt_name(run, row), turns.activation.actor, WORKFLOW, arguments, due), changes
        )

    async def commit_call(self, call: LaterCall, changes: ChangeSet) -> None:
        """Commit changes with a scheduled call of the actor, without a turn."""
        records, activation = self._turns.records, self._turns.activation
        actor, epoch, version = activation.actor, activation.epoch, activation.version
        for left in reversed(range(_ATTEMPTS)):
            own = Change(actor, epoch, version, version, later=[call])
            try:
                await records.commit(replace(changes, changes=(*changes.changes, own)))
                return
            except CommitRefused as error:  # the transaction that holds the actor may have come first
                [saved] = cast(ActorPage, (await records.read([GetActors([actor])]))[0]).actors
                if saved.epoch != epoch:
                    self._turns.commits.lose("it has begun another life")
                if saved.epoch != epoch or saved.version <= version or not (left and error.retryable):
                    raise
                version = max(saved.version, activation.version)

    async def left_by(self, run: RunRow) -> list[StepRow]:
        """Return the rows for which earlier executions of a run have left receipts. Raises OrbitError."""
        doubts = [transaction for transaction, uid in self.open.items() if uid == run.uid]
        if self._inherited is not None and run.uid not in self._inherited and not doubts:
            return []
        for transaction in doubts:
            await self._turns.records.settle(transaction)
            del self.open[transaction]
            self._inherited = None
        await self._turns.commits.saved()
        found = defaultdict[str, list[str]](list)
        for one in await self._turns.scheduled():
            if one.call.method == WORKFLOW and one.call.name.startswith(_NAME):
                found[one.call.name.split()[2]].append(one.call.arguments)
        self._inherited = {*found}
        return [StepRow.read(json.loads(text)[2].encode()) for text in found[run.uid]]
