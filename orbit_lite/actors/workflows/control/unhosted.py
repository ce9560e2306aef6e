"""Serves the calls about the runs of a type that no node hosts, so that a job can be retired without its code.

Such a run can be seen and terminated, and it expires once it has ended. Every other call keeps failing with
AddressableNotFound, so an open run goes on if its code comes back.

The node that finds no host serves the call. It claims the actor before a commit, as an activation would. So if a host
appears at that moment, the store refuses the commit of one of the two.

A run that is terminated here is kept for 7 days. No type counts as removed while a node of another cluster uses the
database.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final, cast
from weakref import WeakValueDictionary

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.queues.messages import TicketEvent
from orbit_lite.actors.runs.failure_flags import run_call_name
from orbit_lite.actors.runs.layout import RUNS, open_in
from orbit_lite.actors.runs.reading import status_of
from orbit_lite.actors.runs.rows import RunRow, RunView
from orbit_lite.actors.runs.spaces import RunRows
from orbit_lite.actors.runs.states import ENDED, UNDER_WAY
from orbit_lite.actors.state import UNFINISHED
from orbit_lite.actors.turns.activation import Activation
from orbit_lite.actors.workflows import messages
from orbit_lite.actors.workflows.actions import Action, RunRequest
from orbit_lite.actors.workflows.activation.children import stop_children
from orbit_lite.actors.workflows.activation.engine import Engine
from orbit_lite.actors.workflows.activation.halting import terminate
from orbit_lite.actors.workflows.activation.writer import RunWriter
from orbit_lite.actors.workflows.control.cold import arguments_of
from orbit_lite.actors.workflows.control.operations import expect_run, expire
from orbit_lite.errors import CommitRefused, OrbitError
from orbit_lite.model import AddressableReference
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import Change, ChangeSet, Life, Records
from orbit_lite.model.rows import PAGE_ITEMS

#: The saved state of a class that has none, such as a job's.
_NO_STATE: Final = b"{}"
#: The answer to a node's call, whose sender reads no view.
_DONE: Final = cast(RunView, {})
#: Further attempts at a call, if other nodes change the same actor.
_RETRIES: Final = 5


class UnhostedRuns:
    """Handles the workflow runs of actor types that no node hosts, as far as that is possible without their code.

    It reports the status of such runs, terminates them, and deletes them when they expire.
    """

    def __init__(self, engine: Engine, records: Records) -> None:
        self._engine = engine
        self._records = records
        #: Two calls of one actor would end each other's claims.
        self._locks = WeakValueDictionary[AddressableReference, asyncio.Lock]()

    def message_in(self, call: ActorCall) -> messages.Message | None:
        """Parse a call into a request about a workflow run, if no node hosts the called actor's type.

        Return None if a node does host the type, if the call is a part of a transaction, or if it is not about a run.
        """
        if call.transaction is not None or self._engine.missing.is_hosted(call.reference.addressable_type):
            return None
        with suppress(OrbitError, LookupError, TypeError, ValueError):
            if call.method == WORKFLOW:
                return messages.parse(arguments_of(call))
            return messages.parse_run_request(call.method.partition("$")[2], *arguments_of(call))
        return None

    async def serve(self, call: ActorCall, message: messages.Message) -> RunView | None:
        """Serve a call about a run, and return the run's view, or None if the call needs the code of the actor's class.

        Raises OrbitError.
        """
        async with self._locks.setdefault(call.reference, asyncio.Lock()):
            for _ in range(_RETRIES):
                with suppress(CommitRefused):
                    return await self._attempt(call, message)
            return await self._attempt(call, message)

    async def _attempt(self, call: ActorCall, message: messages.Message) -> RunView | None:
        actor = call.reference
        await self._records.read([], is_fresh=True)
        record = await self._records.peek(actor)
        if record is None or record.state == UNFINISHED:
            return None
        edit = _Edit(self._engine, self._records, actor, record)
        answer = await edit.apply(message, None if call.method == WORKFLOW else call.method.partition("$")[0])
        await edit.commit()
        return answer


class _Edit(RunWriter):
    """Collects and commits the changes that one call makes to the runs of an actor whose class no node hosts.

    Args:
        record: the actor's saved record. Before a commit, this node takes ownership of the record, as an activation
            would. It does not do so if the call changes nothing.
    """

    def __init__(self, engine: Engine, records: Records, actor: AddressableReference, record: Life) -> None:
        activation = Activation(actor, record, record.state or b"", now=0.0)
        without_code = ActorDefinition(actor.addressable_type, object, {})
        super().__init__(engine, without_code, activation, records, RunRows(activation, records))
        self._record = record
        self._is_deleted = False
        self._terminated: RunRow | None = None

    async def apply(self, message: messages.Message, method: str | None) -> RunView | None:
        """Serve a request about a run without the actor's class. The changes are saved only by `commit`.

        Args:
            method: the name of the workflow that the caller has called, or None for an internal message.

        Returns:
            The answer, or None if the request cannot be served without the actor's class.
        """
        match message:
            case RunRequest() if self._record.version:
                run = expect_run(self.reference, await self.rows.run(message.run_id), message, method)
                return await self._steer(run, message.action)
            case messages.Stop(run_id, action):
                child = await self.rows.run(run_id)
                return None if child is None else await self._steer(child, action)
            case messages.EmptyInbox() if self._record.version:
                return await self._empty_inbox()
            case (
                messages.Due(run_id)
                | messages.FromChild(run_id)
                | messages.SavedStop(run_id)
                | messages.Receipt(run_id)
                | messages.DropClaims(run_id)
                | messages.StopMoreChildren(run_id)
            ):
                return _DONE if await self._tidy_up(message, run_id) else None
        return None

    async def _steer(self, run: RunRow, action: Action) -> RunView | None:
        if action is Action.TERMINATE and await terminate(self, run):
            self._terminated = run
        if run.status in ENDED and action is Action.STATUS:
            return await status_of(self.records, self.reference, run)
        if run.status in ENDED:
            return None if action in (Action.RETRY, Action.FORCE_RETRY) else run.view()
        if action is Action.STATUS:
            return {**run.view(), "problem": self.engine.missing.problem_of_type(self.actor_type.name)}
        return None

    async def _tidy_up(self, message: messages.Message, run_id: str) -> bool:
        """Serve a scheduled call about a run, such as its expiry, although no node hosts the class of the run's actor.

        Return False if that is impossible. The call then stays scheduled until a node hosts the class.
        """
        run = await self.rows.run(run_id)
        if run is None:  # if the run still has its own call, a rename has moved the run, and will move the calls
            return not await self.records.recorded(self.reference, run_call_name(run_id))
        if isinstance(message, messages.DropClaims) and run.status not in UNDER_WAY:
            await self._drop_claims(run)
        elif run.status not in ENDED:
            return False
        elif isinstance(message, messages.StopMoreChildren):
            await stop_children(self, run, message.action, message.first)
        elif isinstance(message, messages.Due):
            self.unschedule(run_call_name(run_id))  # `expire` schedules it again if rows are left
            has_state = self._record.state != _NO_STATE or bool(self._record.index_keys)
            self._is_deleted = await expire(self, run, has_state=has_state)
        return True

    async def _drop_claims(self, run: RunRow) -> None:
        """Delete a run's slot requests: the rows with which it holds or awaits slots for its calls of queued workflows.

        The queues are not told. Each frees its slots when it next checks whether their holders still exist.
        """
        claim_ids = [claim_id async for claim_id in self.rows.claim_ids(run)]
        for claim_id in claim_ids[:PAGE_ITEMS]:
            self.rows.write(RUNS, {claim_id.encode(): None})
            self.schedule_wake(claim_id, 0)
        if len(claim_ids) > PAGE_ITEMS:
            self.drop_claims_soon(run)

    async def _empty_inbox(self) -> RunView | None:
        """Delete a batch of the signals in the actor's inbox, if the actor has no unfinished run to receive them.

        Return a placeholder answer if the inbox is now empty. Return None if the actor has an unfinished run, or if
        signals remain in the inbox.
        """
        if open_in(self.activation.buffer.header(RUNS)):
            return None
        await anext(self.rows.distribute(PAGE_ITEMS), None)  # without an open run, it yields nothing
        return None if self.rows.inbox else _DONE

    async def commit(self) -> None:
        """Commit the collected changes to the actor's runs, if there are any.

        Raises CommitRefused if another node has changed the actor first. May also raise another OrbitError.
        """
        if not self.activation.has_written():
            return
        claimed = await self.records.claim(self.reference)
        if not claimed.version:  # a record that holds only a claim would stay for ever
            await self.records.commit(ChangeSet((Change(self.reference, claimed.epoch, 0, 1),)))
        self.activation.keep(None if self._is_deleted else self._record.state)
        change = replace(self.activation.change(), epoch=claimed.epoch, index_keys=claimed.index_keys)
        await self.records.commit(ChangeSet((change,)))
        run = self._terminated
        if run is not None:
            self.engine.telemetry.run_changed(self.reference, run)
            if run.ticket is not None:
                self.engine.batcher.notify(TicketEvent.END, run.ticket)
