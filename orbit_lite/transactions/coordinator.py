"""What the coordinator of a transaction does: two-phase commit with presumed abort.

    PREPARING ── all vote YES ──▶ COMMITTING ── all acknowledge ──▶ COMMITTED
        │
        └── NO, or silence ─────▶ ABORTING ──── all acknowledge ──▶ ABORTED

In each state the coordinator first logs the state, then keeps sending it to all participants that have not answered.
The first decision in the log wins, so a node that presumed the coordinator dead may overrule it. Literature: Mohan,
Lindsay and Obermarck, "Transaction Management in the R* Distributed Database Management System", 1986; Gray and
Lamport, "Consensus on Transaction Commit", 2006, section 3.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping

from orbit_lite.errors import InternalError
from orbit_lite.model import AddressableReference, StateType, TransactionVote, VoteType


class Duty(enum.Enum):
    """A step that the coordinator of a two-phase commit must perform in one of its states."""

    BEGIN = "write down the transaction and its participants"
    DECIDE = "write down the outcome"
    END = "write down that nothing is left to do"
    TELL = "send the state to all participants that have not answered"


#: The duties of each state, in their order: nobody hears of a state before it is durable.
DUTIES: dict[StateType, tuple[Duty, ...]] = {
    StateType.PREPARING: (Duty.BEGIN, Duty.TELL),
    StateType.COMMITTING: (Duty.DECIDE, Duty.TELL),
    StateType.ABORTING: (Duty.DECIDE, Duty.TELL),
    StateType.COMMITTED: (Duty.END,),
    StateType.ABORTED: (Duty.END,),
}

#: States in which no participant owes an answer.
FINAL = frozenset({StateType.COMMITTED, StateType.ABORTED})


class Signal(enum.Enum):
    """An event that changes a coordinator's state."""

    LAST_YES = "all participants have voted YES"
    NO = "a participant cannot commit, or has not voted in time"
    NOT_BEGUN = "the log did not take it in time, so nobody has heard of it"
    OVERRULED = "the log holds the opposite decision"
    LAST_ACKNOWLEDGEMENT = "all participants have carried out the outcome"


_NEXT: Mapping[tuple[StateType, Signal], StateType] = {
    (StateType.PREPARING, Signal.LAST_YES): StateType.COMMITTING,
    (StateType.PREPARING, Signal.NO): StateType.ABORTING,
    (StateType.PREPARING, Signal.NOT_BEGUN): StateType.ABORTED,
    (StateType.COMMITTING, Signal.OVERRULED): StateType.ABORTING,
    (StateType.COMMITTING, Signal.LAST_ACKNOWLEDGEMENT): StateType.COMMITTED,
    (StateType.ABORTING, Signal.NOT_BEGUN): StateType.ABORTED,  # its caller left while it began
    (StateType.ABORTING, Signal.OVERRULED): StateType.COMMITTING,
    (StateType.ABORTING, Signal.LAST_ACKNOWLEDGEMENT): StateType.ABORTED,
}


class Coordinator:
    """The coordinator's state machine for one transaction. It does no I/O.

    Args:
        participants: At least one participant.
        state: Where to resume, for a transaction that another coordinator began.

    Attributes:
        state: The present state, which decides the duties.
        unanswered: The participants that owe an answer.
        refused: The participants that voted NO. They have nothing to undo, unless they are in `called`.
        called: The participants that get an Abort even if they have refused. These are the resources whose `prepare`
            the coordinator has called itself, and the peers that have answered a Prepare with an error.
        reason: Why the transaction was aborted.
    """

    def __init__(self, participants: Iterable[AddressableReference], state: StateType = StateType.PREPARING) -> None:
        """Start the state machine in `state`, with an answer still due from every participant."""
        self.participants = frozenset(participants)
        self.state = state
        self.reason = ""
        self.unanswered = set(self.participants)
        self.refused: set[AddressableReference] = set()
        self.called: set[AddressableReference] = set()

    def vote(self, participant: AddressableReference, vote: TransactionVote) -> None:
        """Count a participant's vote. Only its first vote counts, and only before the decision."""
        if vote.type is VoteType.NO and participant in self.called:
            self.refused.add(participant)  # even after the decision, since it limits the calls of `abort`
        if self.state is not StateType.PREPARING or participant not in self.unanswered:
            return
        self.unanswered.discard(participant)
        if vote.type is not VoteType.YES:
            if vote.type is VoteType.NO:
                self.refused.add(participant)
            self.give_up(f"{participant} voted {vote.type.name}: {vote.reason or 'no reason given'}")
        elif not self.unanswered:
            self._move(Signal.LAST_YES)

    def give_up(self, reason: str) -> None:
        """Abort the transaction, unless its outcome is already decided."""
        if self.state is StateType.PREPARING:
            self.reason = reason
            self._move(Signal.NO)

    def drop(self, reason: str) -> None:
        """End a transaction before any participant was contacted, because its start could not be written to the log."""
        self.reason = reason
        self._move(Signal.NOT_BEGUN)

    def overrule(self, reason: str) -> None:
        """Switch from committing to aborting, or the reverse, because the log already had the opposite decision."""
        self.reason = reason
        self._move(Signal.OVERRULED)

    def acknowledge(self, participant: AddressableReference) -> None:
        """Record that a participant has finished its commit or abort. The transaction ends when all have done so."""
        if self.state in (StateType.COMMITTING, StateType.ABORTING):
            self.unanswered.discard(participant)
            self._check_end()

    def _move(self, signal: Signal) -> None:
        try:
            self.state = _NEXT[self.state, signal]
        except KeyError:
            raise InternalError(f"a transaction is {self.state.name}, and {signal.value}") from None
        if self.state not in FINAL:
            self.unanswered = set(self.participants)
            if self.state is StateType.ABORTING:
                self.unanswered -= self.refused - self.called
            self._check_end()

    def _check_end(self) -> None:
        if not self.unanswered:
            self._move(Signal.LAST_ACKNOWLEDGEMENT)
