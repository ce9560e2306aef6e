"""Rolls back an actor's state when a transaction begun by its own method aborts, while the method goes on.

The method's turn and the transaction share one state. So each change is attributed to the side that has used the state
last. A rollback undoes the changes made inside the transaction. It fails the turn if it would also undo a change made
outside.
"""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite.actors.turns.scope import Joined
from orbit_lite.actors.turns.working_state import Savepoint
from orbit_lite.actors.turns.writers import Turn


class Enlistment:
    """Tracks an actor's state while a method of that actor runs a transaction.

    A transaction may need several attempts, and each attempt has its own `Enlistment`. The tracking ends once the
    transaction's function has ended and the attempt has released its lock on the actor.

    Args:
        turn: the turn of the method that has begun the transaction.
        run: the attempt at the transaction.
        wound: aborts the attempt, unless its commit is already proposed.
    """

    def __init__(self, turn: Turn, run: Joined, wound: Callable[[], None]) -> None:
        self.turn = turn
        self.run = run
        self._wound = wound
        self._turns = turn.turns
        self._state = turn.turns.state
        self._turns.background.catch_up()
        self._before = self._state.savepoint()
        self._is_locked = True
        self._is_running = True  # the attempt's function has not ended
        self._is_proposed = False
        self._is_committed = False
        self._counts = False  # a commit makes the method's call take effect
        self._is_inside = True  # the state was last used inside the transaction
        self._seen: Savepoint | None = self._before
        self._changed_inside = False
        self._used_outside = False

    def note_access(self, *, is_inside: bool) -> None:
        """Record that code is about to use the actor's state, and whether that code runs inside the transaction.

        This lets the changes made inside the transaction be told from the changes made outside it.
        """
        if not self._is_running:  # `transact` has raised, and the log has not decided yet
            self._used_outside = True
        if is_inside is not self._is_inside:
            self._attribute_changes()
            self._is_inside = is_inside

    def _attribute_changes(self) -> None:
        seen = self._seen
        self._seen = self._state.try_savepoint()
        if self._seen is None or self._seen != seen:
            self._changed_inside |= self._is_inside
            self._used_outside |= not self._is_inside

    def leave(self) -> None:
        """Record that the transaction's function has returned or raised in this attempt."""
        self._is_running = False
        self._end()

    def unlocked(self, *, is_committed: bool) -> None:
        """Record that this attempt at the transaction has committed or aborted, and has unlocked the actor."""
        self._is_locked = False
        self._is_committed = is_committed
        self.turn.call.has_counted |= is_committed and self._counts
        self._end()

    def abort(self) -> None:
        """End this attempt at a transaction, because the actor's method that has begun the transaction has failed.

        If the transaction has already proposed its commit, it is too late to abort it, and its changes may take effect.
        The method's call is then flagged, so that the method does not run again.
        """
        self.turn.call.has_counted |= self._is_locked and self._is_proposed and self._counts
        self._wound()
        self.leave()

    def _end(self) -> None:
        turns = self._turns
        if self._is_locked or self._is_running or turns.enlistment is not self:
            return
        if not self._is_committed and self.turn.instance is not None and turns.commits.is_alive:
            self._attribute_changes()
            if self._changed_inside:
                self._state.return_to(self._before)
                if self._used_outside:
                    self.turn.failure = (
                        "it used the state beside a transaction of its own that was rolled back: "
                        "await the transaction first"
                    )
        turns.enlistment = None
        turns.wake()
