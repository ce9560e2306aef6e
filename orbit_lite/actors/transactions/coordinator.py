"""The coordinator's decisions about one attempt of a transaction, without I/O.

The transaction's function runs; each of its calls locks an actor and returns what it would change there. The attempt
ends in one of two ways. Either all changes are proposed to the replicated log, which accepts or refuses them together.
Or the attempt is abandoned before that: the function raised, it timed out, its caller is lost, or it was *wounded*,
which means aborted for an older transaction. Once the changes are proposed, only the log decides.
"""

from __future__ import annotations

import enum
from collections import Counter
from dataclasses import replace

from orbit_lite.actors.model.limits import transaction_problem
from orbit_lite.actors.transactions.call_tree import CallTree
from orbit_lite.errors import Executed, InternalError, TimeoutError, TransactionAborted, quote
from orbit_lite.model import AddressableReference, NodeId, Outcome
from orbit_lite.model.participation import Held, HeldOutside, TransactionContext, outside_problem
from orbit_lite.model.records import Change, ChangeSet, NestedTransaction

#: Why an attempt cannot commit if its own code has cancelled a call. Unlike after other flaws, its reads stay valid.
CANCELLED = "a call of it was cancelled"


def is_abandoned(error: BaseException) -> bool:
    """Return whether an error means that the caller itself has stopped waiting for a call within a transaction.

    That is so for a cancellation, and for a timeout on the caller's side. The transaction's coordinator is on another
    node, and may have seen the same call succeed. It could then commit a change that the caller believes has failed. So
    the caller must report `CANCELLED` to the coordinator, which prevents the commit.

    The result is False for a timeout error that the coordinator has sent. Such an error is recognised by its metadata.
    """
    if isinstance(error, TimeoutError):
        return error.executed is not Executed.NO and not error.metadata
    return not isinstance(error, Exception)


class State(enum.StrEnum):
    """The state of one attempt of a transaction.

    WOUNDED means that the attempt was aborted because an older transaction needed one of its locks.
    """

    RUNNING = "running"
    WOUNDED = "wounded"
    PROPOSED = "proposed"
    COMMITTED = "committed"
    ABORTED = "aborted"


class Signal(enum.StrEnum):
    """An event that moves an attempt of a transaction to its next state."""

    WOUND = "wound"
    PROPOSE = "propose"
    GIVE_UP = "give up"
    ACCEPTED = "accepted"
    REFUSED = "refused"


_NEXT = {
    (State.RUNNING, Signal.WOUND): State.WOUNDED,
    (State.RUNNING, Signal.PROPOSE): State.PROPOSED,
    (State.RUNNING, Signal.GIVE_UP): State.ABORTED,
    (State.WOUNDED, Signal.GIVE_UP): State.ABORTED,
    (State.PROPOSED, Signal.ACCEPTED): State.COMMITTED,
    (State.PROPOSED, Signal.REFUSED): State.ABORTED,
}


class Coordinator:
    """The state machine of one attempt of a transaction. It collects locks and changes, and decides what to commit.

    Args:
        attempt: identifies the attempt.
        tally: counts the states that attempts reach.

    Attributes:
        state: the attempt's current state.
        flaw: why the attempt cannot commit although it runs; empty if it can.
        homes: the nodes known to hold locks for the attempt, each with the number that identifies its locks.
        calls: which call has made which, and what became of them.
    """

    def __init__(self, attempt: TransactionContext, tally: Counter[State]) -> None:
        self.attempt = attempt
        self._tally = tally
        self.state = State.RUNNING
        self.flaw = ""
        self._is_final = False  # another attempt would not commit either
        self.homes: dict[NodeId, int] = {}
        self._held: dict[AddressableReference, Held] = {}
        self._open_calls = 0
        self.calls = CallTree()
        #: Why the attempt must not write to the log, although it may end as a read. Empty if it may write.
        self.write_problem = ""
        #: The nested transactions with ids. A result is empty until its transaction has ended.
        self.nested: dict[str, NestedTransaction] = {}

    @property
    def actors(self) -> tuple[AddressableReference, ...]:
        """The durable actors that this attempt of the transaction has locked, as far as their nodes have reported."""
        return tuple(self._held)

    @property
    def is_running(self) -> bool:
        """Whether the transaction's attempt runs and can still commit.

        Only then may it make calls, and only then is its function's result or exception valid.
        """
        return self.state is State.RUNNING and not self.flaw

    @property
    def has_changed(self) -> bool:
        """Whether any call of the transaction's attempt has changed an actor. Calls that still run do not count."""
        changes = [held.change for held in self._held.values() if held.change is not None]
        return any(change.version != change.read for change in changes)

    def changes_at(self, home: NodeId) -> list[Change]:
        """Return the attempt's changes to the actors of one node."""
        return [held.change for held in self._held.values() if held.home == home and held.change is not None]

    # ------------------------------------------------------------ calls

    def begin_call(self) -> None:
        """Record that the transaction begins an actor call. Call `end_call` when that call has ended.

        Raises TransactionAborted if this attempt of the transaction can no longer commit.
        """
        if not self.is_running:
            raise self.refusal()
        self._open_calls += 1

    def end_call(self, held: Held | None, flaw: str = "", caller: str = "") -> bool:
        """Note that an actor call of the transaction's attempt has ended.

        Args:
            held: the called actor's report of the attempt's lock on it, and of its uncommitted change. None if the call
                did not reach the actor.
            flaw: if it is unknown what the call has done, the reason for that; otherwise empty.
            caller: the id of the call whose method has made this call, if any.

        Returns:
            Whether the actor's node must be told to roll back, because the attempt has ended meanwhile.
        """
        self._open_calls -= 1
        if self.state is not State.RUNNING:
            return held is not None
        self._note(flaw)
        if held is not None:
            if caller and self._is_change(held):
                self.calls.note_change(caller)
            self.hold(held)
        return False

    def _is_change(self, held: Held) -> bool:
        """Return whether the call of this report has changed its actor, perhaps back to the saved state."""
        if not held.turn or held.change is None:
            return False
        earlier = self._held.get(held.change.actor, held).change or held.change
        return any(change.version != change.read for change in (held.change, earlier))

    def _note(self, flaw: str) -> None:
        if flaw and self.flaw in ("", CANCELLED):
            self.flaw = flaw

    def hold(self, held: Held) -> None:
        """Record a node's report that the attempt has locked an actor, with its uncommitted change of that actor.

        The report may show that the node has lost a lock which the attempt took earlier. The attempt can then no longer
        commit.
        """
        if self.homes.setdefault(held.home, held.lock) != held.lock:
            self._note(f"node {held.home} lost its locks")
        if held.flaw == CANCELLED:
            self._note(CANCELLED)
        elif held.flaw:
            self.spoil(held.flaw)
        change = held.change
        if change is None:
            return
        if isinstance(held, HeldOutside):
            self.write_problem = outside_problem(change.actor, held.home)
        known = self._held.get(change.actor)
        if known is None or known.change is None:
            self._held[change.actor] = held
        elif (known.change.epoch, known.change.read) != (change.epoch, change.read):
            self._note(f"{quote(str(change.actor))} began a new life meanwhile")
        elif held.turn > known.turn:
            self._held[change.actor] = held

    def begin_nested(self, transaction: str, begun: int) -> Outcome:
        """Begin the nested transaction with the id `transaction`, unless this attempt has already completed it.

        The caller must first have checked that no transaction with this id has committed in the cluster.

        Returns:
            A committed outcome with the earlier result, if this attempt has already completed the nested transaction.
            Otherwise an outcome that is not committed, which tells the caller to run the nested transaction.

        Raises:
            TransactionAborted: this attempt of the enclosing transaction can no longer commit.
        """
        known = self.nested.get(transaction)
        if known is not None and not known.result:
            self.spoil(f"it runs the nested transaction {quote(transaction)} twice at the same time")
        if not self.is_running:
            raise self.refusal()
        if known is not None:
            return Outcome(is_committed=True, result=known.result)
        self.nested[transaction] = NestedTransaction(transaction, "", begun)
        return Outcome(is_committed=False)

    def end_nested(self, transaction: str, result: str) -> None:
        """Record the JSON result of a nested transaction. Raises TransactionAborted if the attempt cannot commit."""
        if transaction not in self.nested:
            self.spoil(f"the nested transaction {quote(transaction)} has not begun")
        if not self.is_running:
            raise self.refusal()
        self.nested[transaction] = replace(self.nested[transaction], result=result)

    # ------------------------------------------------------------ the end

    def wound(self) -> bool:
        """Abort the transaction's attempt in favour of an older transaction.

        Return whether the nodes of its actors must be told to roll back.
        """
        if self.state is not State.RUNNING:
            return False
        self._advance(Signal.WOUND)
        self.flaw = "an older transaction needed one of its actors"
        return True

    def propose(self, result: str) -> ChangeSet:
        """Begin the commit of the transaction's attempt, and return the changes to send to the replicated log.

        The attempt's state becomes PROPOSED.

        Args:
            result: the result of the transaction's function, as JSON text.

        Raises:
            TransactionAborted: the attempt cannot commit. The caller must then call `give_up`.
        """
        if not self.is_running:
            raise self.refusal()
        if self._open_calls:
            self.spoil(f"its function returned before {self._open_calls} of its calls had: await all of them")
            raise self.refusal()
        if problem := self.calls.problem():
            self.spoil(problem)
            raise self.refusal()
        changes = tuple(held.change for held in self._held.values() if held.change is not None)
        nested = tuple(inner for inner in self.nested.values() if inner.id != self.attempt.id)
        proposal = ChangeSet(changes, self.attempt.id, result, self.attempt.begun, nested)
        if problem := transaction_problem(proposal):
            self.spoil(f"{problem}: split it")
            raise self.refusal()
        self._advance(Signal.PROPOSE)
        return proposal

    def give_up(self) -> bool:
        """End this attempt of the transaction without a commit.

        Return True if the caller must tell the nodes of the locked actors to roll back.
        """
        must_tell = self.state is State.RUNNING
        self._advance(Signal.GIVE_UP)
        return must_tell

    def decide(self, *, is_committed: bool) -> None:
        """Record whether the replicated log has committed or refused the changes of this attempt of the transaction."""
        self._advance(Signal.ACCEPTED if is_committed else Signal.REFUSED)

    def spoil(self, flaw: str) -> None:
        """Make the transaction fail without a commit or a retry. No effect if this attempt cannot commit anyway."""
        if self.state is State.RUNNING and self.flaw in ("", CANCELLED):
            self.flaw = flaw
            self._is_final = True

    def doubt(self) -> TransactionAborted | None:
        """Check whether an exception of the transaction's function may stem from reading inconsistent data.

        Call this after the function has raised. If its reads may have been inconsistent, return a retryable error,
        which makes the function run again. Return None if the function's own exception should reach the caller.
        """
        is_sound = self.state is State.RUNNING and self.flaw in ("", CANCELLED)
        return None if is_sound or self._is_final else self.refusal()

    def refusal(self) -> TransactionAborted:
        """Return the error that says why this attempt of the transaction can no longer make calls or commit."""
        problem = self.flaw or f"it is {self.state.value}"
        return TransactionAborted(f"transaction {quote(self.attempt.id)}: {problem}", retryable=not self._is_final)

    def _advance(self, signal: Signal) -> None:
        try:
            self.state = _NEXT[self.state, signal]
        except KeyError:
            raise InternalError(f"transaction: {signal.value} while {self.state.value}") from None
        self._tally[self.state] += 1

    def __repr__(self) -> str:
        return f"<Coordinator of {quote(self.attempt.id)} {self.state.value}, {len(self._held)} actors>"
