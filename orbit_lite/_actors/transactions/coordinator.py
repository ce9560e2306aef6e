"""The coordinator's decisions about one attempt of a transaction.

The function runs; each of its calls locks an actor and returns what it would change there. The attempt ends in one of
two ways. Either all changes are proposed to the replicated log, which accepts or refuses them together. Or the attempt
is abandoned before that: the function raised, it timed out, its caller is lost, or an older transaction wounded it.
Once the changes are proposed, only the log decides.
"""

from __future__ import annotations

import enum
from collections import Counter
from dataclasses import replace

from orbit_lite.errors import Executed, InternalError, TimeoutError, TransactionAborted, quote
from orbit_lite.model import AddressableReference, Change, ChangeSet, Held, NodeId, Outcome, TransactionContext
from orbit_lite.model._limits import transaction_problem
from orbit_lite.model.participation import HeldOutside, outside_problem
from orbit_lite.model.records import NestedTransaction

__all__ = ["CANCELLED", "Coordinator", "Signal", "State"]

#: The flaw of an attempt whose own code has cancelled a call. Unlike other flaws, it casts no doubt on what was read.
CANCELLED = "a call of it was cancelled"


def is_abandoned(error: BaseException) -> bool:
    """Return whether a call through the coordinator has ended on the caller's side, so that the attempt is CANCELLED.

    The caller must say so, because the coordinator may have seen the call succeed. Its own errors come with metadata.
    """
    if isinstance(error, TimeoutError):
        return error.executed is not Executed.NO and not error.metadata
    return not isinstance(error, Exception)


class State(enum.StrEnum):
    """The state of an attempt."""

    RUNNING = "running"
    WOUNDED = "wounded"
    PROPOSED = "proposed"
    COMMITTED = "committed"
    ABORTED = "aborted"


class Signal(enum.StrEnum):
    """What can happen to an attempt."""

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
    """One attempt.

    tally: counts the states that attempts reach. state: where it is. flaw: why the attempt cannot commit although it
    runs; empty: it can. homes: the nodes that hold locks for it, as far as known, with the numbers of the locks.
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
        #: Why the attempt must not write to the log, although it may end as a read; empty: it may write.
        self.write_problem = ""
        #: The nested transactions with ids. The result of one that has not ended is empty.
        self.nested: dict[str, NestedTransaction] = {}

    @property
    def actors(self) -> tuple[AddressableReference, ...]:
        """The durable actors that take part, as far as known."""
        return tuple(self._held)

    @property
    def is_running(self) -> bool:
        """Whether the function's calls are valid, and its result or exception is the caller's."""
        return self.state is State.RUNNING and not self.flaw

    @property
    def has_changed(self) -> bool:
        """Whether the attempt has changed any actor, as far as its calls have returned."""
        changes = [held.change for held in self._held.values() if held.change is not None]
        return any(change.version != change.read for change in changes)

    def changes_at(self, home: NodeId) -> list[Change]:
        """Return what the attempt does to the actors of one node."""
        return [held.change for held in self._held.values() if held.home == home and held.change is not None]

    # ------------------------------------------------------------ calls

    def begin_call(self) -> None:
        """Note that a call starts; `end_call` must follow. Raises TransactionAborted if it would be futile."""
        if not self.is_running:
            raise self.refusal()
        self._open_calls += 1

    def end_call(self, held: Held | None, flaw: str = "") -> bool:
        """Note the end of a call.

        held: what the attempt holds at the actor; None: nothing, because the call did not reach it. flaw: why the
        call's effect is unknown. Return whether the actor's node must be told to roll back, because the attempt has
        ended meanwhile.
        """
        self._open_calls -= 1
        if self.state is not State.RUNNING:
            return held is not None
        self._note(flaw)
        if held is not None:
            self.hold(held)
        return False

    def _note(self, flaw: str) -> None:
        if flaw and self.flaw in ("", CANCELLED):
            self.flaw = flaw

    def hold(self, held: Held) -> None:
        """Note what the attempt holds at an actor."""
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
        """Begin a nested transaction whose id has not committed. Return its outcome within this attempt.

        Raises TransactionAborted if the attempt cannot commit.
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
        """Note the result of a nested transaction, as JSON text. Raises TransactionAborted as `begin_nested`."""
        if transaction not in self.nested:
            self.spoil(f"the nested transaction {quote(transaction)} has not begun")
        if not self.is_running:
            raise self.refusal()
        self.nested[transaction] = replace(self.nested[transaction], result=result)

    # ------------------------------------------------------------ the end

    def wound(self) -> bool:
        """End the attempt for an older transaction. Return whether its homes must be told to roll back."""
        if self.state is not State.RUNNING:
            return False
        self._advance(Signal.WOUND)
        self.flaw = "an older transaction needed one of its actors"
        return True

    def propose(self, result: str) -> ChangeSet:
        """Return what the log must commit. result: the function's, as JSON text.

        Raises TransactionAborted if the attempt cannot commit; `give_up` must follow.
        """
        if not self.is_running:
            raise self.refusal()
        if self._open_calls:
            self.spoil(f"its function returned before {self._open_calls} of its calls had: await all of them")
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
        """End the attempt without a commit. Return whether its homes must be told to roll back."""
        must_tell = self.state is State.RUNNING
        self._advance(Signal.GIVE_UP)
        return must_tell

    def decide(self, *, is_committed: bool) -> None:
        """Note what the log has decided."""
        self._advance(Signal.ACCEPTED if is_committed else Signal.REFUSED)

    def spoil(self, flaw: str) -> None:
        """Note that the transaction must not commit, nor run again. No effect if this attempt cannot commit anyway."""
        if self.state is State.RUNNING and self.flaw in ("", CANCELLED):
            self.flaw = flaw
            self._is_final = True

    def doubt(self) -> TransactionAborted | None:
        """Return why an error of the function may come from wrong data, so that it must run again; None: it may not."""
        is_sound = self.state is State.RUNNING and self.flaw in ("", CANCELLED)
        return None if is_sound or self._is_final else self.refusal()

    def refusal(self) -> TransactionAborted:
        """Return the error for calls that come too late, and for a commit that is impossible."""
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
