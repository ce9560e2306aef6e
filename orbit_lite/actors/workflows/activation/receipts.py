"""Saves a step's row in the commit of its call, while the run's own actor is busy.

To wait for that actor would hold the callee, for which the actor may be waiting in turn. So the commit carries the row
as a receipt: a scheduled call of the run's actor, the only thing that can be saved without a new version of the actor.
Once the actor is free, a turn exchanges the receipt for the row, and only then does the step end. The actor's epoch
guards a receipt, so each activation finds all receipts of earlier activations.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import replace
from typing import Final, cast

from orbit_lite.actors.runs.rows import RunRow, StepRow
from orbit_lite.actors.turns.writers import Turns
from orbit_lite.actors.workflows.messages import parse_receipt, receipt_text
from orbit_lite.errors import CommitRefused
from orbit_lite.model import LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.rows import ActorPage, GetActors

#: Milliseconds until a receipt is delivered, which deletes it if its run was terminated meanwhile.
_DELAY: Final = 86_400_000
#: Proposals of one commit. A refusal does not say whether it is for the run's actor.
_MAX_PROPOSALS: Final = 30
_NAME: Final = "workflow receipt "


def receipt_name(run: RunRow, row: StepRow) -> str:
    """Return the name of the receipt: the scheduled call that carries a step's row while the actor is busy."""
    return f"{_NAME}{run.uid} {row.number}"


def _uid_in(name: str) -> str:
    return name.removeprefix(_NAME).partition(" ")[0]


class Receipts:
    """Saves and finds the receipts of one active actor.

    A step may have to commit while its run's actor is busy, so that the step's row cannot be written to that actor. The
    row is then saved inside a scheduled call, a *receipt*, which later delivers the row to the run.
    """

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        #: The transactions whose receipts may exist, each with the uid of its run.
        self.open: dict[str, str] = {}
        #: The uids of the runs that had receipts at the last read; None: that is not known.
        self._uids_with_receipts: set[str] | None = None

    async def commit(self, run: RunRow, row: StepRow, changes: ChangeSet) -> None:
        """Commit a step's changes together with a receipt: a scheduled call that delivers the step's row to its run.

        Raises the same errors as `Records.commit`.
        """
        actor = self._turns.activation.actor
        due = self._turns.records.now() + _DELAY
        receipt = LaterCall(receipt_name(run, row), actor, WORKFLOW, receipt_text(run.id, row), due)
        await self.commit_call(receipt, changes)

    async def commit_call(self, call: LaterCall, changes: ChangeSet) -> None:
        """Commit `changes` together with a new scheduled call of this actor, without waiting for the actor's turn."""
        records = self._turns.records
        activation = self._turns.activation
        epoch = activation.epoch
        version = activation.version
        for proposals_left in reversed(range(_MAX_PROPOSALS)):
            own_change = Change(activation.actor, epoch, version, version, later=[call])
            try:
                await records.commit(replace(changes, changes=(*changes.changes, own_change)))
                return
            except CommitRefused as error:  # the transaction that holds the actor may have come first
                await asyncio.sleep(0)  # the journal reports the refusals of an entry before its commits
                if activation.version > version and proposals_left and error.retryable:
                    version = activation.version  # during a read, the actor's next transaction would come first again
                    continue
                [page] = await records.read([GetActors([activation.actor])])
                [saved] = cast(ActorPage, page).actors
                if saved.epoch != epoch:
                    self._turns.commits.lose("it has begun another life")
                    raise
                if saved.version <= version or not proposals_left or not error.retryable:
                    raise
                version = max(saved.version, activation.version)

    async def left_by(self, run: RunRow) -> list[StepRow]:
        """Return the step rows that earlier executions of a run have saved in receipts. Raises OrbitError.

        A receipt is a scheduled call that holds a step's row, because the run's actor was busy when the step committed.
        """
        in_doubt = [transaction for transaction, uid in self.open.items() if uid == run.uid]
        if not in_doubt and self._uids_with_receipts is not None and run.uid not in self._uids_with_receipts:
            return []
        for transaction in in_doubt:
            await self._turns.records.settle(transaction)
            del self.open[transaction]
            self._uids_with_receipts = None
        await self._turns.commits.saved()
        texts: defaultdict[str, list[str]] = defaultdict(list)
        for recorded in await self._turns.scheduled():
            call = recorded.call
            if call.method == WORKFLOW and call.name.startswith(_NAME):
                texts[_uid_in(call.name)].append(call.arguments)
        self._uids_with_receipts = set(texts)
        return [parse_receipt(text) for text in texts[run.uid]]
