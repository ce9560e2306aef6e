"""Runs the coordinator's side of two-phase commit: does the I/O for the duties that `coordinator` defines.

A transaction may also change this cluster's own actors. Those changes commit in one entry together with a write to the
*marker*, a record that exists only for this transaction. Whether the marker was written decides the outcome.
"""

from __future__ import annotations

import asyncio
import builtins
import logging
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import (
    ClusterError,
    ConfigurationError,
    Executed,
    OrbitError,
    OverloadedError,
    TransactionAborted,
    TransactionInDoubt,
)
from orbit_lite.model import (
    Abort,
    Acknowledge,
    AddressableReference,
    Commit,
    Prepare,
    StateType,
    TransactionMessage,
    TransactionOperation,
    TransactionSender,
    TransactionVote,
    Vote,
    VoteType,
)
from orbit_lite.model.records import Change, ChangeSet, Life, Records
from orbit_lite.transactions.coordinator import DUTIES, FINAL, Coordinator, Duty
from orbit_lite.transactions.entries import Begin, Decide, End, Refused
from orbit_lite.transactions.ledger import Ledger, insist
from orbit_lite.transactions.participant import branch_name
from orbit_lite.transactions.participants import attempt, vote_of
from orbit_lite.transactions.ports import Resource

_log = logging.getLogger("orbit_lite.transactions")

#: Maximum transactions that a node conducts at a time.
MAX_RUNS = 10_000
#: Seconds in which the log must record a decision, before the caller is told that it is in doubt.
DECISION_TIME = 10.0
#: Seconds until a participant that has not answered is asked again.
_PAUSES = Backoff(0.5, longest=60.0, growth=2.0)

#: Commits the changes of this cluster's actors and the given change in one entry of the log. Raises OrbitError.
CommitOwn: TypeAlias = Callable[[Change], Awaitable[None]]


class _Run:
    """The coordinator's state for one two-phase commit in progress.

    Attributes:
        outcome: Completes when the transaction is decided. The code that began the transaction awaits it.
    """

    def __init__(self, begin: Begin, core: Coordinator) -> None:
        self.begin = begin
        self.core = core
        self.operations: Mapping[AddressableReference, tuple[TransactionOperation, ...]] = {}
        self.deadline = 0.0
        self.own: CommitOwn | None = None
        self.change: Change | None = None  # the change to the marker
        self.news = asyncio.Event()
        self.turns: defaultdict[AddressableReference, asyncio.Lock] = defaultdict(asyncio.Lock)  # one per resource
        self.outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.outcome.add_done_callback(lambda outcome: outcome.cancelled() or outcome.exception())
        # Messages lose the kind of a key.
        self.names = {(member.addressable_type, str(member.key)): member for member in begin.participants}

    @property
    def time_left(self) -> float:
        return max(0.0, self.deadline - asyncio.get_running_loop().time())

    def settle(self, error: OrbitError | None) -> None:
        if not self.outcome.done():
            if error is None:
                self.outcome.set_result(None)
            else:
                self.outcome.set_exception(error)

    def waits_for(self, participant: AddressableReference, state: StateType) -> bool:
        return self.core.state is state and participant in self.core.unanswered

    def vote(self, participant: AddressableReference, vote: TransactionVote) -> None:
        self.core.vote(participant, vote)
        self.news.set()

    def acknowledge(self, participant: AddressableReference) -> None:
        self.core.acknowledge(participant)
        self.news.set()

    def give_up(self, reason: str) -> None:
        self.core.give_up(reason)
        self.news.set()


@dataclass(eq=False, repr=False)
class Conductor:
    """Coordinates this node's two-phase commits: logs their decisions, and talks to their participants.

    Attributes:
        resources: The participants that are called directly instead of by messages, by actor type.
    """

    ledger: Ledger
    sender: TransactionSender
    resources: Mapping[str, Resource]
    records: Records | None
    tasks: Tasks
    _runs: dict[str, _Run] = field(default_factory=dict)

    async def commit(
        self,
        begin: Begin,
        operations: Mapping[AddressableReference, tuple[TransactionOperation, ...]],
        *,
        timeout: float,
        own: CommitOwn | None,
    ) -> None:
        """Coordinate a two-phase commit. Return as soon as it is decided that the transaction commits; raise otherwise.

        The arguments `timeout` and `own`, and the exceptions, are the same as in `TwoPhaseCommit.commit`.
        """
        if len(self._runs) >= MAX_RUNS:
            raise OverloadedError(f"{MAX_RUNS} transactions are under way on this node")
        run = self._runs[begin.transaction.id] = _Run(begin, Coordinator(begin.participants))
        run.operations = operations
        run.deadline = asyncio.get_running_loop().time() + timeout
        run.own = own
        self.tasks.spawn(self._conduct(run), f"transaction {begin.transaction.id}")
        try:
            async with asyncio.timeout(timeout + DECISION_TIME):
                await asyncio.shield(run.outcome)
        except asyncio.CancelledError:
            run.give_up("its caller has left")
            raise
        except builtins.TimeoutError as error:
            if isinstance(error, OrbitError):
                raise
            raise TransactionInDoubt(f"the log did not take the outcome of {begin.transaction} in time") from error

    def is_conducting(self, transaction: str) -> bool:
        """Return whether this node is currently coordinating the transaction with this id."""
        return transaction in self._runs

    def take_over(self, begin: Begin) -> bool:
        """Start finishing a transaction that another node, or an earlier incarnation of this node, has begun.

        Return False, and do nothing, if too many transactions are under way.
        """
        if len(self._runs) >= MAX_RUNS:
            return False
        known = self.ledger.machine.state(begin.transaction.id)
        state = StateType.PREPARING if known is None else known[0]
        run = self._runs[begin.transaction.id] = _Run(begin, Coordinator(begin.participants, state))
        self.tasks.spawn(self._conduct(run, is_resumed=True), f"transaction {begin.transaction.id}")
        return True

    def take(self, message: Vote | Acknowledge) -> None:
        """Handle a participant's vote, or its acknowledgement of a commit or an abort.

        Raises ClusterError if this node is not coordinating the transaction, or the participant is not part of it.
        """
        run = self._runs.get(message.transaction_id.id)
        name = message.participant.addressable_type, str(message.participant.key)
        if run is None or (participant := run.names.get(name)) is None:
            raise ClusterError(f"{message.participant} has no part in a transaction {message.transaction_id} here")
        if isinstance(message, Vote):
            run.vote(participant, message.vote)
        elif message.success:
            run.acknowledge(participant)
        else:
            _log.error(
                "%s could not follow the outcome %s: %s",
                participant,
                run.core.state.name,
                message.error or "it gave no reason",
                extra={"tx": str(message.transaction_id)},
            )

    # ------------------------------------------------------------ one transaction

    async def _conduct(self, run: _Run, *, is_resumed: bool = False) -> None:
        """Run a transaction to completion."""
        try:
            if is_resumed and run.core.state is StateType.PREPARING:
                await self._resume(run)
            while not await self._follow(run):
                pass
        except TransactionInDoubt as error:
            run.settle(error)
        finally:
            del self._runs[run.begin.transaction.id]
            if run.core.state is StateType.PREPARING:
                run.settle(TransactionAborted("its node has stopped"))
            run.settle(TransactionInDoubt(f"the node stopped while {run.begin.transaction} committed"))

    async def _resume(self, run: _Run) -> None:
        """Decide the outcome of a transaction whose previous coordinator left it undecided.

        A transaction that changes this cluster's actors writes a marker record together with those changes. If that
        record was written, commit the transaction. Otherwise abort it, because the votes were lost with the previous
        coordinator.
        """
        marker = run.begin.marker
        if marker is not None and (await self._claim(marker)).version:
            run.core = Coordinator(run.core.participants, StateType.COMMITTING)
        else:
            run.give_up("its coordinator has failed")

    async def _follow(self, run: _Run) -> bool:
        """Perform the coordinator's steps for the transaction's current state, and wait for the next state.

        Return whether the transaction has ended.
        """
        core, state = run.core, run.core.state
        if state in (StateType.ABORTING, StateType.ABORTED):
            run.settle(TransactionAborted(core.reason, retryable=not core.refused))
        for duty in DUTIES[state]:
            await self._do(run, duty)
            if core.state is not state:
                return False
        if state is StateType.COMMITTING:
            run.settle(None)
        if state not in FINAL:
            await self._wait(run, state)
        return state in FINAL

    async def _wait(self, run: _Run, state: StateType) -> None:
        """Wait until the transaction is no longer in `state`. If votes are still missing at the deadline, abort it."""
        try:
            async with asyncio.timeout_at(run.deadline if state is StateType.PREPARING else None):
                while run.core.state is state:
                    run.news.clear()
                    await run.news.wait()
        except builtins.TimeoutError:
            silent = ", ".join(sorted(map(str, run.core.unanswered))[:3])
            run.core.give_up(f"{silent} did not vote in time")

    async def _do(self, run: _Run, duty: Duty) -> None:
        match duty:
            case Duty.BEGIN:
                await self._begin(run)
            case Duty.DECIDE:
                await self._decide(run)
            case Duty.TELL:
                for participant in run.begin.participants:
                    self.tasks.spawn(self._tell(run, participant), f"transaction {run.begin.transaction.id}")
            case Duty.END:
                if run.begin.marker is not None:
                    await self._drop_marker(run.begin.marker)
                await self.ledger.write(End(run.begin.transaction.id))

    async def _begin(self, run: _Run) -> None:
        marker = run.begin.marker
        try:
            async with asyncio.timeout_at(run.deadline):
                if marker is not None:
                    run.change = Change(
                        marker, (await self._claim(marker)).epoch, read=0, version=1, state=b"committed"
                    )
                reply = await self.ledger.write(run.begin)
        except builtins.TimeoutError:
            run.core.drop("the log did not take it in time")
        except OrbitError as error:
            run.core.drop(error.message)
        else:
            if isinstance(reply, Refused):
                run.core.drop(reply.reason)

    async def _decide(self, run: _Run) -> None:
        core, id = run.core, run.begin.transaction.id
        is_commit = core.state is StateType.COMMITTING
        if is_commit and run.own is not None and run.change is not None:
            try:
                await run.own(run.change)
            except OrbitError as error:
                if not (await self._claim(run.change.actor)).version:
                    core.overrule(error.message)
                    return
        reply = await self.ledger.write(Decide(id, is_commit, core.reason))
        if isinstance(reply, Decide):
            if reply.is_commit is not is_commit:
                core.overrule(reply.reason)
        elif is_commit:
            raise TransactionInDoubt(f"{run.begin.transaction} ended on another node, and its outcome is forgotten")

    # ------------------------------------------------------------ participants

    async def _tell(self, run: _Run, participant: AddressableReference) -> None:
        """Send the current order (Prepare, Commit or Abort) to a participant repeatedly, until it answers."""
        state, failures, may_be_ready = run.core.state, 0, False
        while run.waits_for(participant, state):
            try:
                await self._send(run, state, participant)
            except OrbitError as error:
                level = logging.DEBUG if state is StateType.PREPARING else logging.WARNING
                _log.log(level, "%s did not take %s: %s", participant, state.name, error)
                may_be_ready = may_be_ready or error.executed is not Executed.NO
                if state is StateType.PREPARING and not error.retryable:
                    if error.peer is not None:  # Orbit-RS and earlier releases may say NO after their work
                        run.core.called.add(participant)
                    vote = VoteType.UNCERTAIN if may_be_ready else VoteType.NO
                    run.vote(participant, TransactionVote(vote, error.message))
            if state is StateType.ABORTING and participant in run.core.refused:
                run.acknowledge(participant)  # it may have nothing to undo, and so fail or stay silent for ever
            if run.waits_for(participant, state):
                failures += 1
                await asyncio.sleep(_PAUSES.after(failures, random.random()))

    async def _send(self, run: _Run, state: StateType, participant: AddressableReference) -> None:
        transaction = run.begin.transaction
        if (resource := self.resources.get(participant.addressable_type)) is not None:
            async with run.turns[participant]:  # else it could abort before it has prepared
                await self._ask_resource(run, state, participant, resource)
            return
        message: TransactionMessage
        if state is StateType.PREPARING:
            message = Prepare(transaction, run.operations[participant], run.time_left)
        elif state is StateType.COMMITTING:
            message = Commit(transaction)
        else:
            message = Abort(transaction, run.core.reason)
        await self.sender.send_message(participant, message)

    async def _ask_resource(
        self, run: _Run, state: StateType, participant: AddressableReference, resource: Resource
    ) -> None:
        name = branch_name(run.begin.transaction.id, participant)
        if state is StateType.PREPARING:
            run.core.called.add(participant)
            await attempt(vote_of(resource.prepare(name, run.operations[participant])), participant, run.time_left)
            run.vote(participant, TransactionVote(VoteType.YES))
        else:
            await attempt(resource.commit(name) if state is StateType.COMMITTING else resource.abort(name), participant)
            run.acknowledge(participant)

    # ------------------------------------------------------------ the marker of own changes

    async def _claim(self, marker: AddressableReference) -> Life:
        """Give a transaction's marker record a new epoch, which fences off pending writes to it. Return the record.

        The marker is a record that is written atomically with the transaction's changes. So the transaction has
        committed if the marker was written. A write that is still in flight has the old epoch, and will now be refused.
        The returned record therefore shows the final outcome.
        """
        records = self._records_or_fail()
        return await insist(lambda: records.claim(marker))

    async def _drop_marker(self, marker: AddressableReference) -> None:
        records = self._records_or_fail()

        async def drop() -> None:
            claimed = await records.claim(marker)
            await records.commit(ChangeSet([Change(marker, claimed.epoch, claimed.version, claimed.version + 1)]))

        await insist(drop)

    def _records_or_fail(self) -> Records:
        if self.records is None:
            raise ConfigurationError("this node keeps no records of actors")
        return self.records
