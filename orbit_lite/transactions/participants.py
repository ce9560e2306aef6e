"""Runs the participants' side of two-phase commit: does the I/O for the duties that `participant` defines."""

from __future__ import annotations

import asyncio
import builtins
import logging
import random
import secrets
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.outcomes import future_of, gather
from orbit_lite.actors.store.answers import without_holder
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    DrainingError,
    Executed,
    InvocationFailed,
    OrbitError,
    OverloadedError,
    ParseError,
    TransactionAborted,
    _copy_saying,
)
from orbit_lite.model import (
    Abort,
    Acknowledge,
    AddressableReference,
    Commit,
    NodeId,
    Prepare,
    QueryStatus,
    StateType,
    StatusResponse,
    StringKey,
    TransactionId,
    TransactionOperation,
    TransactionSender,
    TransactionState,
    TransactionVote,
    Vote,
    VoteType,
)
from orbit_lite.model.identifiers import is_ambiguous
from orbit_lite.transactions.entries import Close, Hold, Refused
from orbit_lite.transactions.ledger import Ledger
from orbit_lite.transactions.machine import Branch
from orbit_lite.transactions.participant import DUTIES, BranchState, Duty, Order, branch_name
from orbit_lite.transactions.ports import Resource

_log = logging.getLogger("orbit_lite.transactions")

#: Seconds in which a participant must be ready, unless its coordinator gives it less.
LONGEST_PREPARATION = 300.0
#: Maximum orders that a node carries out at a time.
MAX_WORK = 10_000
#: Maximum status queries started at once.
MOST_QUESTIONS = 500
#: Seconds between queries for the outcome of a transaction.
_PATIENCE = Backoff(5.0, longest=60.0, growth=2.0)

_ORDERS = {
    StateType.COMMITTING: Order.COMMIT,
    StateType.COMMITTED: Order.COMMIT,
    StateType.ABORTING: Order.ABORT,
    StateType.ABORTED: Order.ABORT,
    StateType.TIMED_OUT: Order.ABORT,
}


def coordinator_of(transaction: TransactionId) -> AddressableReference:
    """Return the actor reference to which messages for a transaction's coordinator are addressed.

    It is only a placeholder: nodes recognise these messages by their kind and their transaction.
    """
    return AddressableReference("TransactionCoordinator", StringKey(transaction.id))


async def attempt(work: Awaitable[None], participant: AddressableReference, timeout: float | None = None) -> None:
    """Await a call to a resource, and convert any exception that is no OrbitError to InvocationFailed.

    Args:
        timeout: The most seconds to wait, or None for no limit.
    """
    try:
        async with asyncio.timeout(timeout):
            await work
    except OrbitError:
        raise
    except builtins.TimeoutError as error:
        raise InvocationFailed(f"{participant} was not ready in time") from error
    except Exception as error:
        _log.exception("%s failed in a transaction", participant)
        raise InvocationFailed(f"{participant} raised {type(error).__name__}") from error


async def vote_of(preparing: Awaitable[object]) -> None:
    """Await a resource's `prepare`. Raises TransactionAborted if it returns False."""
    if await preparing is False:
        raise TransactionAborted("its `prepare` has returned False")


class _Task:
    """The details of one order (prepare, commit or abort) that a participant is carrying out."""

    def __init__(self, transaction: TransactionId, participant: AddressableReference, sender: NodeId) -> None:
        self.transaction = transaction
        self.participant = participant
        self.sender = sender
        self.operations: tuple[TransactionOperation, ...] = ()
        self.time_limit = LONGEST_PREPARATION
        self.name = branch_name(transaction.id, participant)
        self.reason = ""


@dataclass(eq=False, repr=False)
class Participants:
    """Carries out coordinators' orders to prepare, commit or abort, for the participants on this node.

    Attributes:
        find: Takes a participant's actor reference. Returns the `Resource` that prepares, commits and aborts for that
            participant, or None if there is none.
    """

    ledger: Ledger
    sender: TransactionSender
    find: Callable[[AddressableReference], Resource | None]
    tasks: Tasks
    check: Callable[[TransactionId], Awaitable[None]] | None = None
    _working: dict[str, asyncio.Future[None]] = field(default_factory=dict)  # by `branch_name`
    _is_closed: bool = False
    _ready: set[Branch] = field(default_factory=set)  # the branches for which this node has voted YES
    #: By transaction: when to ask next, and how often it was asked.
    _questions: dict[str, tuple[float, int]] = field(default_factory=dict)

    # ------------------------------------------------------------ orders

    async def take(self, message: Prepare | Commit | Abort, participant: AddressableReference, sender: NodeId) -> None:
        """Prepare, commit or abort a participant, as a coordinator's message demands.

        Return once the participant's vote or acknowledgement has been delivered to the coordinator. Raises OrbitError
        if the coordinator must send its message again.
        """
        task = _Task(message.transaction_id, participant, sender)
        if isinstance(message, Prepare):
            self._resource(participant)
            if self.check is not None:
                await self.check(message.transaction_id)
            # Orbit-RS sends every participant all operations.
            task.operations = tuple(item for item in message.operations if item.target_actor == participant)
            task.time_limit = min(message.timeout or LONGEST_PREPARATION, LONGEST_PREPARATION)
            await self._carry_out(Order.PREPARE, task)
        else:
            await self._carry_out(Order.COMMIT if isinstance(message, Commit) else Order.ABORT, task)

    async def learn(self, message: StatusResponse, sender: NodeId) -> None:
        """Commit or abort this cluster's waiting participants, after the coordinator has reported the outcome.

        Raises OrbitError if a participant fails to commit or abort. The coordinator must then report the outcome again.
        """
        if (order := _ORDERS.get(message.state.type)) is None:
            return
        tasks = []
        for hold in self.ledger.machine.held_in(message.transaction_id.id):
            tasks.append(task := _Task(hold.transaction, hold.participant, sender))
            task.reason = message.state.details or ""
        results = await gather(*(self._carry_out(order, task) for task in tasks), return_exceptions=True)
        for error in results:
            if error is not None:
                raise error

    def _resource(self, participant: AddressableReference) -> Resource:
        if (resource := self.find(participant)) is None:
            raise AddressableNotFound(str(participant))
        return resource

    async def _carry_out(self, order: Order, task: _Task) -> None:
        """Carry out a coordinator's order (prepare, commit or abort) for one participant.

        This first waits until the participant has finished any earlier order in the same transaction. Once the work
        has begun, it continues even if the caller is cancelled.
        """
        branch = task.name
        while (running := self._working.get(branch)) is not None:
            await asyncio.wait([running])
        if self._is_closed:
            raise DrainingError("the node takes no part in transactions any more")
        if len(self._working) >= MAX_WORK:
            raise OverloadedError(f"{MAX_WORK} participants are at work on this node")
        work = self._working[branch] = future_of(self._begin(order, task), name=f"{order.value} {task.name}")
        work.add_done_callback(lambda done: self._finished(branch, done))
        await asyncio.shield(work)

    def _finished(self, branch: str, work: asyncio.Future[None]) -> None:
        del self._working[branch]
        if not work.cancelled():
            work.exception()  # the caller has it, if it still waits

    async def _begin(self, order: Order, task: _Task) -> None:
        machine = self.ledger.machine
        if is_ambiguous(task.participant.key):
            await self._keep_participant(task)
        state = machine.branch(task.transaction, task.participant)
        if state is BranchState.UNKNOWN and order is not Order.PREPARE:
            await self.ledger.refresh()  # another node may have prepared it
            state = machine.branch(task.transaction, task.participant)
        await self._follow(state, order, task)

    async def _keep_participant(self, task: _Task) -> None:
        """Set `task.participant` so that all of a transaction's messages for one key reach the same actor.

        A coordinator's messages (prepare, commit, abort) name an actor's key as text. So "7" may mean the integer or
        the string, which are different actors. How this node reads the text can change while a transaction is open:
        after an upgrade of this cluster or the coordinator's, or when the actor type begins to declare its kind of key.
        So this method chooses the actor that received the earlier messages, if there is one.
        """
        machine = self.ledger.machine
        transaction = task.transaction.id
        if (transaction, task.participant) in machine.held:
            return
        await self.ledger.refresh()  # another node may have prepared it
        task.participant = machine.namesake(transaction, task.participant) or task.participant
        hold = machine.held.get((transaction, task.participant))
        if hold is not None:
            prepared = {operation.operation_id for operation in hold.operations}
            if any(operation.operation_id not in prepared for operation in task.operations):
                raise ClusterError(f"{task.participant} takes part with another kind of key already")

    async def _follow(self, state: BranchState, order: Order, task: _Task) -> None:
        for duty in DUTIES[state, order]:
            try:
                turn = await self._do(duty, state, task)
            except OrbitError as error:
                if error.executed is Executed.NO and duty is not Duty.HOLD:  # that is about this step alone
                    raise _copy_saying(error, Executed.MAYBE) from error
                raise
            if turn is not None:
                await self._follow(*turn, task)
                return

    async def _do(self, duty: Duty, state: BranchState, task: _Task) -> tuple[BranchState, Order] | None:
        """Perform one of the steps that carry out a coordinator's order (prepare, commit or abort).

        Returns:
            None if the caller should go on with the next step. If this step has changed what must be done, as when
            preparing fails, it returns the participant's new state and a new order. The caller must then abandon the
            remaining steps, and carry out the new order from that state.
        """
        branch = task.transaction.id, task.participant
        match duty:
            case Duty.HOLD:
                return await self._hold(task)
            case Duty.PREPARE:
                return await self._prepare(task)
            case Duty.COMMIT:
                await attempt(self._resource(task.participant).commit(task.name), task.participant)
            case Duty.ABORT:
                await attempt(self._resource(task.participant).abort(task.name), task.participant)
            case Duty.CLOSE_COMMITTED | Duty.CLOSE_ABORTED:
                is_commit = duty is Duty.CLOSE_COMMITTED
                await self.ledger.write(Close(task.transaction, task.participant, is_commit, task.reason))
            case Duty.VOTE_YES:
                self._ready.add(branch)
                await self._vote(task, VoteType.YES)
            case Duty.VOTE_AGAIN:
                if (task.transaction.id, task.participant) not in self._ready:
                    raise ClusterError(
                        f"{task.participant} waits for the outcome of {task.transaction}", retryable=True
                    )
                await self._vote(task, VoteType.YES)
            case Duty.VOTE_NO:
                await self._vote(task, VoteType.NO, task.reason or state.value)
            case Duty.ACKNOWLEDGE:
                await self._answer(task, Acknowledge(task.transaction, task.participant, success=True))
            case Duty.OBJECT:
                _log.error("%s got an order against its state: %s", task.participant, state.value)
                await self._answer(task, Acknowledge(task.transaction, task.participant, False, state.value))
        return None

    async def _hold(self, task: _Task) -> tuple[BranchState, Order] | None:
        since = time.time_ns() // 1_000_000
        hold = Hold(task.transaction, task.participant, task.operations, secrets.token_hex(8), since)
        try:
            reply = await self.ledger.write(hold)
        except ParseError as error:  # it is too large for the log
            reply = Refused(error.message)
        match reply:
            case Hold(attempt=hold.attempt):
                return None
            case Close(is_commit=is_commit, reason=reason):
                task.reason = reason
                return BranchState.COMMITTED if is_commit else BranchState.ABORTED, Order.PREPARE
            case Refused(reason):
                task.reason = reason
                return BranchState.UNKNOWN, Order.REFUSE
        return BranchState.HELD, Order.PREPARE

    async def _prepare(self, task: _Task) -> tuple[BranchState, Order] | None:
        try:
            if not task.operations:
                raise InvocationFailed("the transaction has no operation for this actor")
            work = self._resource(task.participant).prepare(task.name, task.operations)
            await attempt(vote_of(work), task.participant, task.time_limit)
        except OrbitError as error:
            task.reason = without_holder(error.message)
            return BranchState.HELD, Order.REFUSE
        return None

    # ------------------------------------------------------------ answers and questions

    async def _vote(self, task: _Task, vote: VoteType, reason: str | None = None) -> None:
        await self._answer(task, Vote(task.transaction, task.participant, TransactionVote(vote, reason)))

    async def _answer(self, task: _Task, answer: Vote | Acknowledge) -> None:
        """Send a vote or acknowledgement to the node that began the transaction as its coordinator.

        If that fails, send the answer to the node from which the request to prepare, commit or abort came. That node
        may have taken over as the coordinator.
        """
        target = coordinator_of(task.transaction)
        try:
            await self.sender.send_message(target, answer, node=task.transaction.coordinator)
        except OrbitError:
            if task.sender == task.transaction.coordinator:
                raise
            await self.sender.send_message(target, answer, node=task.sender)

    def ask(self, now: float) -> None:
        """For each transaction whose participants have waited too long, ask its coordinator for the outcome.

        Args:
            now: The event loop's time in seconds.
        """
        held = {hold.transaction.id: hold for hold in self.ledger.machine.held.values()}
        self._questions = {id: when for id, when in self._questions.items() if id in held}
        left = MOST_QUESTIONS
        for id, hold in held.items():
            due, asked = self._questions.setdefault(id, (now + _PATIENCE.after(1, random.random()), 0))
            if due <= now and left:
                left -= 1
                self._questions[id] = now + _PATIENCE.after(asked + 2, random.random()), asked + 1
                self.tasks.spawn(self._ask(hold), f"question about {id}")

    def tidy(self) -> None:
        """Forget this node's YES votes for participants that no longer wait for their transaction's outcome.

        Another node may have committed or aborted such a participant.
        """
        self._ready &= self.ledger.machine.held.keys()

    async def _ask(self, hold: Hold) -> None:
        transaction = hold.transaction
        known = self.ledger.machine.state(transaction.id)
        try:
            if known is not None and known[0] in _ORDERS:  # from another participant, or from our own coordinator
                await self.learn(StatusResponse(transaction, TransactionState(known[0])), transaction.coordinator)
            else:
                question = QueryStatus(transaction)
                await self.sender.send_message(coordinator_of(transaction), question, node=transaction.coordinator)
        except OrbitError as error:
            _log.warning(
                "%s is in doubt, and its coordinator does not answer: %s",
                hold.participant,
                error,
                extra={"tx": str(transaction)},
            )

    async def close(self) -> None:
        """Cancel all running work. The unfinished transactions stay in the log, and can be finished later."""
        self._is_closed = True
        work = list(self._working.values())
        for task in work:
            task.cancel()
        await asyncio.gather(*work, return_exceptions=True)
