"""Two-phase commit on one node: coordinates transactions, takes part in others, and finishes what dead nodes began."""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime

from orbit_lite._base.background import Tasks
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError, TransactionAborted, quote
from orbit_lite.model import (
    Abort,
    Acknowledge,
    AddressableReference,
    Commit,
    NodeId,
    Prepare,
    QueryStatus,
    Resolution,
    StateType,
    StatusResponse,
    StringKey,
    TransactionId,
    TransactionMessage,
    TransactionOperation,
    TransactionSender,
    TransactionState,
    TransactionView,
    Vote,
)
from orbit_lite.model.records import Records
from orbit_lite.telemetry import Sample
from orbit_lite.transactions.conductor import CommitOwn, Conductor
from orbit_lite.transactions.entries import Begin
from orbit_lite.transactions.ledger import Ledger
from orbit_lite.transactions.machine import DecisionMachine
from orbit_lite.transactions.participants import Participants
from orbit_lite.transactions.ports import Resource, TransactionLog

_log = logging.getLogger("orbit_lite.transactions")

#: Seconds between sweeps for orphaned work.
SWEEP = 2.0


class TwoPhaseCommit:
    """Runs two-phase commits with participants outside this cluster: Orbit-RS peers, databases, other clusters.

    It is the TransactionHandler for all messages of `OrbitTransactionService`.

    Args:
        log: The replicated log whose entries `machine` applies.
        is_alive: Returns whether a node of this cluster is up, as far as this node knows.
        actors: Returns the `Resource` through which an actor of this cluster takes part, or None.
        check: Is called before a participant prepares. It raises OrbitError if no coordinator could ever tell the
            participant the outcome.
        records: The saved records of this cluster's actors, for transactions that also change those actors.
    """

    def __init__(
        self,
        node_id: NodeId,
        log: TransactionLog,
        machine: DecisionMachine,
        sender: TransactionSender,
        *,
        is_alive: Callable[[NodeId], bool],
        actors: Callable[[AddressableReference], Resource | None] = lambda _: None,
        check: Callable[[TransactionId], Awaitable[None]] | None = None,
        records: Records | None = None,
    ) -> None:
        self.node_id = node_id
        self.machine = machine
        self._log = log
        self._sender = sender
        self._is_alive = is_alive
        self._actors = actors
        self._resources: dict[str, Resource] = {}
        self._tasks = Tasks()
        self._ledger = Ledger(log, machine)
        self._conductor = Conductor(self._ledger, sender, self._resources, records, self._tasks)
        self._participants = Participants(self._ledger, sender, self._find, self._tasks, check)

    def add(self, name: str, resource: Resource) -> None:
        """Register a resource, such as a database, so that it can take part in transactions. Call this on every node.

        An operation addresses the resource by using `name` as the type of its target actor.
        """
        if name in self._resources:
            raise ConfigurationError(f"there is a resource {name!r} already")
        self._resources[name] = resource

    def _find(self, participant: AddressableReference) -> Resource | None:
        resource = self._resources.get(participant.addressable_type)
        return self._actors(participant) if resource is None else resource

    # ------------------------------------------------------------ coordinating

    async def commit(
        self, operations: Sequence[TransactionOperation], *, timeout: Duration = 30.0, own: CommitOwn | None = None
    ) -> None:
        """Carry out all operations or none, and return once the decision is to commit.

        Participants may still be applying the commit when this returns.

        Args:
            timeout: Seconds in which all participants must vote.
            own: A callback for a transaction that also changes this cluster's actors. It is called when all
                participants have voted YES, and gets one extra change as its argument. It must commit that change and
                the actors' changes in one log entry. The whole transaction commits if, and only if, that entry does.

        Raises:
            TransactionAborted: Nothing has changed.
            TransactionInDoubt: The cluster became unreachable during the decision. `machine.state` will show the
                outcome.
        """
        timeout = seconds_of(timeout, "timeout")
        shares: dict[AddressableReference, tuple[TransactionOperation, ...]] = {}
        for operation in operations:
            shares[operation.target_actor] = (*shares.get(operation.target_actor, ()), operation)
        if not shares:
            raise ConfigurationError("a transaction needs at least one operation")
        _refuse_namesakes(shares)
        transaction = TransactionId.new(self.node_id, id=uuid.uuid4(), created_at=datetime.now(UTC))
        marker = None if own is None else AddressableReference("TransactionMarker", StringKey(transaction.id))
        begin = Begin(transaction, tuple(shares), marker)
        await self._conductor.commit(begin, shares, timeout=timeout, own=own)

    # ------------------------------------------------------------ messages

    async def handle(self, target: AddressableReference, message: TransactionMessage, *, sender: NodeId) -> None:
        """Handle a message from a coordinator or a participant. The same message may arrive any number of times."""
        match message:
            case Prepare() | Commit() | Abort():
                await self._participants.take(message, target, sender)
            case Vote() | Acknowledge():
                self._conductor.take(message)
            case QueryStatus(transaction):
                await self._tell(transaction, target, sender)
            case StatusResponse():
                await self._participants.learn(message, sender)

    async def _tell(self, transaction: TransactionId, target: AddressableReference, sender: NodeId) -> None:
        """Answer a participant that asks for a transaction's outcome.

        This node first catches up with the log. A transaction that is not in the log counts as aborted, so a node that
        lags behind could otherwise report an abort for a transaction that has committed.
        """
        await self._log.read()
        if (state := self.machine.answer(transaction, self.node_id)) is None:
            raise ClusterError(f"nothing is known of {transaction} here")
        await self._sender.send_message(target, StatusResponse(transaction, TransactionState(state)), node=sender)

    async def status(self, transaction_id: str) -> tuple[TransactionState, tuple[AddressableReference, ...]] | None:
        """Return a transaction's state and participants according to the log, or None if the log does not know it."""
        await self._log.read()
        if (known := self.machine.state(transaction_id)) is None:
            return None
        state, participants = known
        return TransactionState(state), participants

    async def resolve(self, transaction_id: str, *, is_commit: bool, reason: str, operator: str = "") -> int:
        """Commit or abort a transaction by an operator's decision, because its coordinator is lost for good.

        Participants in other clusters may have the other outcome.

        Args:
            reason: Why the operator has decided so. It is saved in the log.
            operator: Who has decided. It is saved in the log.

        Returns:
            How many participants of this cluster were waiting for the outcome.

        Raises:
            ClusterError: An operator has decided otherwise before.
            OrbitError: A participant cannot apply the decision now. It does so later.
        """
        held = self.machine.held_in(transaction_id)
        if held:
            await self.write_down(transaction_id, is_commit=is_commit, reason=reason, operator=operator)
        outcome = TransactionState(StateType.COMMITTED if is_commit else StateType.ABORTED, reason)
        for hold in held[:1]:
            _log.warning("an operator ends it: %s, %s", outcome.type.name, reason, extra={"tx": str(hold.transaction)})
            try:
                await self._participants.learn(StatusResponse(hold.transaction, outcome), self.node_id)
            except OrbitError as error:
                if self.machine.held_in(transaction_id):
                    raise
                _log.warning("the coordinator cannot be told: %s", error, extra={"tx": str(hold.transaction)})
        return len(held)

    async def write_down(self, transaction_id: str, *, is_commit: bool, reason: str, operator: str) -> None:
        """Save an operator's decision in the log. Raises ClusterError if the log has the opposite decision."""
        decision = Resolution(transaction_id, is_commit, operator, reason, time.time_ns() // 1_000_000)
        counts = await self._ledger.write(decision)
        if counts != decision:
            raise ClusterError(f"an operator has decided otherwise: {counts}")

    def views(self) -> Iterator[TransactionView]:
        """Yield the unfinished transactions, as operators see them."""
        machine = self.machine
        for begin in machine.begun.values():
            yield self._view(begin.transaction, begin.participants)
        for transaction in {hold.transaction: None for hold in machine.held.values()}:
            holds = machine.held_in(transaction.id)
            yield self._view(transaction, tuple(hold.participant for hold in holds), is_in_doubt=True)

    def _view(
        self, transaction: TransactionId, actors: tuple[AddressableReference, ...], *, is_in_doubt: bool = False
    ) -> TransactionView:
        known = self.machine.state(transaction.id)
        return TransactionView(
            transaction.id,
            "" if known is None else known[0].name.lower(),
            str(transaction.coordinator),
            int(transaction.created_at.timestamp() * 1000),
            actors,
            is_in_doubt=is_in_doubt,
            resolution=self.machine.resolved.get(transaction.id),
        )

    # ------------------------------------------------------------ starting and stopping

    def start(self) -> None:
        """Start a background task that searches for abandoned two-phase commits.

        A transaction is abandoned if its coordinator has died or restarted before finishing it.
        """
        self._tasks.spawn(self._sweep(), "transactions")

    async def _sweep(self) -> None:
        while True:
            is_leader = self._log.is_leader()
            for begin in list(self.machine.begun.values()):
                coordinator = begin.transaction.coordinator
                is_ours = coordinator == self.node_id or (is_leader and not self._is_alive(coordinator))
                if is_ours and not self._conductor.is_conducting(begin.transaction.id):
                    _log.info("finishes a transaction of %s", coordinator, extra={"tx": str(begin.transaction)})
                    if not self._conductor.take_over(begin):
                        break
            self._participants.tidy()
            if is_leader:
                self._participants.ask(asyncio.get_running_loop().time())
            await asyncio.sleep(SWEEP)

    async def close(self) -> None:
        """Cancel this node's work on two-phase commits.

        Unfinished transactions are completed later, by another node or by this node after a restart.
        """
        await self._tasks.cancel()
        await self._participants.close()

    def samples(self) -> Iterator[Sample]:
        """Yield metrics on open and in-doubt transactions."""
        held = self.machine.held.values()
        now = time.time()
        oldest = max((now - hold.since / 1000 for hold in held), default=0.0)
        yield Sample("orbit_tx_open", len(self.machine.begun))
        yield Sample("orbit_tx_in_doubt", len(held))
        yield Sample("orbit_tx_in_doubt_oldest_seconds", max(0.0, oldest))


def _refuse_namesakes(participants: Iterable[AddressableReference]) -> None:
    """Raise TransactionAborted if two participants of one type have keys with the same text, such as 7 and "7".

    Votes and prepared changes identify their participant by its type and the text of its key. So the two participants
    could not be told apart.
    """
    names = set()
    for participant in participants:
        name = participant.addressable_type, str(participant.key)
        if name in names:
            raise TransactionAborted(
                f"{quote(str(participant))} is enlisted with two kinds of key: use one kind in a transaction"
            )
        names.add(name)
