"""One actor's mailbox: it runs one call at a time, in order of arrival, and limits the calls that wait.

States, and what may happen in them:

    NEW           calls wait; `begin` says that activation has begun
    ACTIVATING    calls wait; `activated` gives the first its turn, `close` hands all of them back
    IDLE          the next call begins at once; `retire` begins the end
    BUSY          a call runs, or several that only read; others wait; `finish` gives the next its turn, `restart`
                  leaves it to the next activation
    LOCKED        a transaction holds the actor, and none of its calls runs: its next call begins at once, others wait;
                  `unlock` ends that, and gives the next its turn
    RETIRING      calls wait again, for the next activation: `retired` says whether there will be one
    CLOSED        no call may enter any more

The first call of a transaction locks the actor until `unlock`. Among transactions the oldest goes first, so that they
never deadlock (wound-wait: Rosenkrantz, Stearns, Lewis 1978): an older one aborts a younger holder (`is_wanted`), a
younger one waits. All other calls keep their place: a transaction overtakes them only by taking a younger one's place.

An actor that calls itself, directly or through other actors of the node, would wait until a time limit ends the call.
Each call knows its caller, so `ActorCall.circle` finds the cycle, and the call is refused. Cycles through other nodes
are left to `transactions.deadlocks`.
"""

from __future__ import annotations

import enum
import sys
from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterator
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from orbit_lite.actors.idempotency import is_from_accepted_work
from orbit_lite.actors.system_methods import SystemMethods
from orbit_lite.errors import InternalError, OverloadedError, quote
from orbit_lite.model.participation import PROTECTED, TransactionContext

if TYPE_CHECKING:
    from orbit_lite.actors.call import ActorCall


class MailboxState(enum.Enum):
    """The state of an actor's mailbox, from before its activation until after its deactivation."""

    NEW = "new"
    ACTIVATING = "activating"
    IDLE = "idle"
    BUSY = "busy"
    LOCKED = "locked"
    RETIRING = "deactivating"
    CLOSED = "closed"


#: For speed: each call passes through these, and Python 3.11 is slow to look up the members of an enum.
IDLE: Final = MailboxState.IDLE
BUSY: Final = MailboxState.BUSY


_NOBODY: frozenset[Any] = frozenset()
_NO_SYSTEM_METHODS = SystemMethods()


class Mailbox:
    """The running and the waiting calls of one actor.

    Args:
        capacity: how many calls may wait behind the running call.
        capacity_bytes: the memory that the waiting calls may take together. A call that waits alone may take more.
        system_methods: tells which calls only continue work that is already saved. They may exceed the capacity.

    Attributes:
        holder: the transaction that has locked the actor.
        is_moving: the actor is leaving this node, so only the calls of `holder` may still begin. When they are done,
            the mailbox becomes IDLE even if other calls wait. `retire` must then be called at once.
        holds_readers: new read-only calls must wait instead of joining the running read-only calls, so that the actor
            eventually becomes free.
    """

    __slots__ = (
        "_beside",
        "_bytes",
        "_capacity",
        "_capacity_bytes",
        "_joining",
        "_rivals",
        "_system_methods",
        "_waiting",
        "current",
        "holder",
        "holds_readers",
        "is_moving",
        "state",
    )

    def __init__(
        self, capacity: int, capacity_bytes: int = sys.maxsize, system_methods: SystemMethods = _NO_SYSTEM_METHODS
    ) -> None:
        self.state = MailboxState.NEW
        self.current: ActorCall | None = None
        self.holder: TransactionContext | None = None
        self.is_moving = self.holds_readers = False
        self._joining = 0  # calls of the holder that wait
        self._beside: frozenset[ActorCall] = _NOBODY  # calls that read beside `current`
        self._capacity = capacity
        self._capacity_bytes = capacity_bytes
        self._system_methods = system_methods
        self._bytes = 0
        self._waiting: OrderedDict[ActorCall, None] = OrderedDict()
        self._rivals: list[ActorCall] = []  # those of them that are in transactions, the oldest first

    @property
    def depth(self) -> int:
        """The number of calls that wait."""
        return len(self._waiting)

    @property
    def following(self) -> ActorCall | None:
        """The call that has waited longest in this mailbox, or None if no call waits."""
        return next(iter(self._waiting), None)

    @property
    def is_idle(self) -> bool:
        """Whether the actor is active and has nothing to do."""
        return self.state is IDLE

    @property
    def runs_hook(self) -> bool:
        """Whether the actor is being activated or deactivated."""
        return self.state in (MailboxState.ACTIVATING, MailboxState.RETIRING)

    def admit(self, call: ActorCall) -> bool:
        """Add a call. Return True if it may run at once, and then `finish` must follow. Return False if it must wait.

        Raises OverloadedError, and changes nothing, when the mailbox is full. Calls that serve workflow steps or
        scheduled calls are taken even then, because that work is already saved and must get done.
        """
        if self.state is IDLE:
            self.state = BUSY
            self.current = call
            self.holder = call.transaction
            return True
        if self.state is MailboxState.CLOSED:
            raise self._illegal("admit")
        if call.is_reading and not self._waiting and self._is_open_to_readers:
            self._beside |= {call}
            return True
        is_joining = self.holder is not None and call.transaction == self.holder
        if is_joining and self.state is MailboxState.LOCKED:
            self.state = BUSY
            self.current = call
            return True
        waiting = len(self._waiting)
        has_turn = self.state is BUSY or self.state is MailboxState.LOCKED
        room = self._capacity if has_turn else self._capacity + 1  # one of them runs next
        is_too_large = waiting and self._bytes + call.size > self._capacity_bytes and not call.is_accepted
        if (waiting >= room and self._is_new_work(call)) or is_too_large:
            what = f"mailbox of {quote(str(call.reference))} is full"
            raise OverloadedError(f"{what}: {waiting} calls wait, with {self._bytes} bytes")
        self._waiting[call] = None
        self._bytes += call.size
        self._joining += is_joining
        if call.transaction is not None:
            insort(self._rivals, call, key=_age)
        return False

    def _is_new_work(self, call: ActorCall) -> bool:
        """Return whether a call brings new work, and so counts against the mailbox's capacity.

        Workflow steps and scheduled calls are already saved, so the calls that they make are not new work. Neither is a
        call that only continues, awaits or stops saved work, such as a workflow run.
        """
        if call.is_accepted or self._system_methods.serves_accepted_work(call.method):
            return False
        return not is_from_accepted_work(call.identify())

    def withdraw(self, call: ActorCall) -> bool:
        """Remove a waiting call. Return False if it was not waiting."""
        if call not in self._waiting:
            return False
        self._remove(call)
        self._joining -= self.holder is not None and call.transaction == self.holder
        return True

    @property
    def waiting(self) -> Iterator[ActorCall]:
        """The calls that wait, in order of arrival."""
        return iter(self._waiting)

    @property
    def has_plain_calls(self) -> bool:
        """Whether this actor could be part of a deadlock that only the deadlock detector can break.

        A conflict between transactions needs no detector, because the older transaction aborts the younger. That rule
        does not help in two cases:

        - A running or waiting call of the actor belongs to no transaction.
        - The actor is locked by a protected transaction, which older transactions may not abort.
        """
        if self.current is not None if self.holder is None else self.holder.id.startswith(PROTECTED):
            return True
        return len(self._waiting) > len(self._rivals)

    @property
    def has_waiting_transactions(self) -> bool:
        """Whether any waiting call is inside a transaction."""
        return bool(self._rivals)

    @property
    def is_wanted(self) -> bool:
        """Whether a call of an older transaction waits for the actor while a younger transaction has it locked.

        It is also True if the waiting call belongs to a later attempt of the transaction that has the lock. That
        happens when this node has missed the end of the earlier attempt.
        """
        holder = self.holder
        if holder is None or not self._waiting or self.runs_hook or holder.id.startswith(PROTECTED):
            return False
        return any(call.transaction != holder for call in self._rivals_up_to(holder.age))

    def _rivals_up_to(self, age: tuple[int, str]) -> Iterator[ActorCall]:
        return takewhile(lambda call: _age(call) <= age, self._rivals)

    def begin(self) -> None:
        """Record that the actor's activation has begun. Call `activated` if it succeeds, or `close` if it fails."""
        if self.state is not MailboxState.NEW:
            raise self._illegal("begin")
        self.state = MailboxState.ACTIVATING

    def activated(self) -> ActorCall | None:
        """Record that the actor's activation has succeeded. Return the call that may run now, or None if none waits."""
        if self.state is not MailboxState.ACTIVATING:
            raise self._illegal("activated")
        return self._give_turn()

    @property
    def running(self) -> tuple[ActorCall, ...]:
        """The actor's calls that are running now, as opposed to waiting in the mailbox."""
        return () if self.current is None else (self.current, *self._beside)

    @property
    def _is_open_to_readers(self) -> bool:
        return self.current is not None and self.current.is_reading and self.holder is None and not self.holds_readers

    def next_reader(self) -> ActorCall | None:
        """Give the next call its turn if it may read alongside the running calls, and return it; else None."""
        if not self._waiting or not self._is_open_to_readers:
            return None
        call = next(iter(self._waiting))
        return call if call.is_reading and self.let_in(call) else None

    def let_in(self, call: ActorCall) -> bool:
        """Let a waiting call run at the same time as the running call. Return False if that is not possible now."""
        if self.state is not BUSY or self.holder is not None or call not in self._waiting:
            return False
        self._remove(call)
        self._beside |= {call}
        return True

    def finish(self, call: ActorCall | None = None) -> ActorCall | None:
        """End the turn of a running call, and return the call whose turn is next.

        Return None if no call waits, or if other calls still run. `call` may be None if only one call runs.
        """
        if self.state is not BUSY:
            raise self._illegal("finish")
        if self._beside:
            if call is self.current:
                call = self.current = next(iter(self._beside))
            self._beside -= {call}
            return None
        if self.holder is not None:
            return self._join()
        if self._waiting:
            return self._give_turn()
        self.current = None
        self.state = IDLE
        return None

    def lock(self, transaction: TransactionContext) -> None:
        """Lock the actor for a transaction that its running method or hook has begun. That method keeps its turn."""
        if not (self.state is BUSY or self.runs_hook) or self.holder is not None:
            raise self._illegal("lock")
        self.holder = transaction

    def unlock(self) -> ActorCall | None:
        """Release the transaction's lock. Return the call whose turn is next, or None if a call runs or none waits."""
        if self.holder is None or not (self.state in (MailboxState.LOCKED, BUSY) or self.runs_hook):
            raise self._illegal("unlock")
        self.holder = None
        self._joining = 0
        return self._give_turn() if self.state is MailboxState.LOCKED else None

    def retire(self) -> bool:
        """Record that the actor's deactivation begins. Call `retired` when the deactivation has finished.

        Return False, and change nothing, if the actor is not idle.
        """
        if self.state is not IDLE:
            return False
        self.state = MailboxState.RETIRING
        return True

    def restart(self) -> None:
        """Begin to deactivate the actor, even if calls wait. Call `retired` when the deactivation has finished.

        This ends the turn of the running call, and releases a transaction's lock on the actor.
        """
        if self.state not in (BUSY, MailboxState.LOCKED):
            raise self._illegal("restart")
        self.current = self.holder = None
        self._joining = 0
        self.state = MailboxState.RETIRING

    def retired(self, *, must_restart: bool = False) -> bool:
        """Record that the actor's deactivation has finished, and return whether the actor must be activated again.

        It must if calls have arrived during the deactivation, or if `must_restart` is set.
        """
        if self.state is not MailboxState.RETIRING:
            raise self._illegal("retired")
        self.state = MailboxState.NEW if self._waiting or must_restart else MailboxState.CLOSED
        self.holder = None  # the hook may have failed during its commit
        self._joining = 0
        return self.state is MailboxState.NEW

    def close(self) -> list[ActorCall]:
        """Close the mailbox because the actor's activation has failed. Return the waiting calls, oldest first."""
        if self.state is not MailboxState.ACTIVATING:
            raise self._illegal("close")
        self.state = MailboxState.CLOSED
        self.holder = None
        calls = list(self._waiting)
        self._waiting.clear()
        self._rivals.clear()
        self._bytes = 0
        return calls

    def _give_turn(self) -> ActorCall | None:
        if not self._waiting or self.is_moving:
            self.current = None
            self.state = IDLE
            return None
        following = next(iter(self._waiting))
        if following.transaction is not None:
            following = self._rivals[0]
            self.holder = following.transaction
            self._joining = sum(call.transaction == self.holder for call in self._rivals_up_to(_age(following))) - 1
        return self._run(following)

    def _join(self) -> ActorCall | None:
        """Let the next waiting call of the transaction that has locked the actor run, and return that call.

        Return None if no call of that transaction waits. The actor then stays locked.
        """
        if self._joining:
            self._joining -= 1
            return self._run(next(call for call in self._rivals if call.transaction == self.holder))
        self.current = None
        self.state = MailboxState.LOCKED
        return None

    def _remove(self, call: ActorCall) -> None:
        del self._waiting[call]
        self._bytes -= call.size
        if call.transaction is not None:
            del self._rivals[self._rivals.index(call, bisect_left(self._rivals, _age(call), key=_age))]

    def _run(self, call: ActorCall) -> ActorCall:
        self._remove(call)
        self.current = call
        self.state = BUSY
        return call

    def _illegal(self, what: str) -> InternalError:
        return InternalError(f"mailbox: {what} while {self.state.value}, {self.depth} waiting")

    def __repr__(self) -> str:
        return f"<Mailbox {self.state.value}, {self.depth} waiting>"


def _age(call: ActorCall) -> tuple[int, str]:
    return call.transaction.age if call.transaction is not None else (sys.maxsize, "")
