"""Finds the transaction to which a call belongs.

A transaction owns every call that begins inside it. The code inside is a `Scope`: the transaction's function, the
function of a nested transaction, or a method that either has called. A context variable holds the scope, so it also
covers the tasks and threads that this code starts. Once the code has ended, the calls of these tasks are refused. The
exception is the tasks of a method that has returned: they leave the transaction, since they belong to the actor.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol, TypeVar

from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.turns.unserved import NO_HOST, OUTAGE, Interrupted, as_received, reason_of
from orbit_lite.actors.values.methods import refusal
from orbit_lite.errors import InvalidQuery, OrbitError, Status, TransactionAborted, quote
from orbit_lite.model import AddressableReference, Json, Outcome

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")


class Joined(Protocol):
    """The interface through which code inside a transaction reaches the transaction's current attempt.

    Attributes:
        owner: the node or client whose calls belong to the transaction.
    """

    owner: object

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor within the transaction. Raises OrbitError."""
        ...

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Begin or end a nested transaction that has an id. Raises OrbitError.

        Args:
            transaction: the id of the nested transaction.
            result: None to begin the nested transaction. To end it, its result as JSON text.

        Returns:
            What is known about a transaction with this id. If such a transaction has already committed, or has already
                ended in this attempt at the outer transaction, no new transaction begins.
        """
        ...

    def spoil(self, flaw: str) -> None:
        """Make the transaction fail without a commit or a retry. `flaw` says why."""
        ...


class Scope:
    """Tracks a function or method that runs inside a transaction, together with the tasks that it starts.

    Attributes:
        run: the current attempt at the transaction.
        id: the transaction's id. It is set only in the scope of the transaction's own function, and only if the
            transaction has an id.
        parent: for a nested transaction, the scope in which it began.
        is_method: whether the code is an actor's method, or a nested transaction that such a method has begun.
        call_id: the id of that method's call, or "".
        interruption: the error that has interrupted the method, even if the method has caught that.
        calls: how many calls that began in this scope have not ended yet.
        nested: how many nested transactions that began in this scope have not ended yet.
        has_nested: whether any nested transaction began in this scope.
        is_released: whether the scope belongs to a method that has returned. Tasks that the method has left running are
            then no longer a part of the transaction.
    """

    __slots__ = (
        "_ending",
        "_unserved",
        "call_id",
        "calls",
        "has_nested",
        "id",
        "interruption",
        "is_method",
        "is_released",
        "loop",
        "nested",
        "outer",
        "parent",
        "run",
    )

    def __init__(
        self,
        run: Joined,
        id: str | None = None,
        parent: Scope | None = None,
        *,
        is_method: bool = False,
        call_id: str = "",
    ) -> None:
        self.run = run
        self.id = id
        self.parent = parent
        self.calls = self.nested = 0
        self.has_nested = self.is_released = False
        self.is_method: bool = is_method or (parent is not None and parent.is_method)
        self.call_id: str = call_id if parent is None else parent.call_id
        self.interruption: OrbitError | None = None
        self._ending = ""
        #: The errors of its calls that the cluster could not serve, with the reasons, by `id`; see `unserved`.
        self._unserved: dict[int, tuple[BaseException, str]] = {}
        self.loop: asyncio.AbstractEventLoop = asyncio.get_running_loop() if parent is None else parent.loop
        outer = current_scope.get()
        #: The scope around this one, which may belong to another node or client.
        self.outer: Scope | None = None if outer is None or outer.is_released else outer

    @property
    def has_ended(self) -> bool:
        """Whether this scope or its parent has ended, so that no call or nested transaction may begin in it."""
        return bool(self._ending) or (self.parent is not None and self.parent.has_ended)

    def is_within(self, id: str) -> bool:
        """Return whether this scope, or a scope in which it is nested, is the transaction with this id."""
        return self.id == id or (self.parent is not None and self.parent.is_within(id))

    def end(self, *, has_returned: bool) -> None:
        """Record that a transaction's function has returned or raised.

        If the function has returned while some of its calls or nested transactions are still running, the transaction
        is made to fail.
        """
        self._ending = "returned" if has_returned else "failed"
        if has_returned and (count := self.calls + self.nested):
            self.run.spoil(f"its function returned before {count} of its calls had: await all of them")

    def end_method(self, *, has_returned: bool) -> None:
        """Record that an actor's method, called inside the transaction, has returned or raised.

        Calling `end_method` again has no effect.
        """
        if self.is_released or self._ending:
            return
        self.is_released, self._ending = has_returned, "" if has_returned else "failed"
        if self.nested:
            self.run.spoil("a method ended before its nested transaction had: await it")
        elif self.has_nested and not has_returned:  # its actor is rolled back, but not the nested one's other actors
            self.run.spoil("a method raised after its nested transaction")

    def check(self, what: str) -> None:
        """Raise TransactionAborted if the scope has ended. `what` names the refused operation in the message."""
        if self.has_ended:
            problem = f"{what} began in a task that outlived its transaction: await all tasks in the function"
            if self._ending == "returned":  # `gather` drops the error, and the task's earlier calls may commit
                _log.warning("%s", problem)
            raise TransactionAborted(problem, retryable=False)

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], timeout: float | None
    ) -> Json:
        """Call an actor within the transaction. Raises OrbitError."""
        if not self.has_ended and asyncio.get_running_loop() is not self.loop:
            return await self.in_loop(self.invoke(reference, method, args, timeout))
        if self.has_ended:
            self.check(f"{quote(method)} on {quote(str(reference))}")
        self.calls += 1
        try:
            return await self.run.invoke(reference, method, args, timeout=timeout)
        except OrbitError as error:
            self.note_unserved(error, reason_of(error))
            self.interrupt_for(error)
            raise
        finally:
            self.calls -= 1

    def interrupt_for(self, error: OrbitError) -> None:
        """Raise Interrupted if a running method's request has failed with an error after which it will run again."""
        is_doomed = reason_of(error) == OUTAGE or (isinstance(error, TransactionAborted) and error.retryable)
        outermost = self
        while outermost.parent is not None:
            outermost = outermost.parent
        if is_doomed and self.is_method and not (outermost.is_released or outermost.has_ended):
            outermost.interruption = error
            raise Interrupted(error) from error

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Begin or end a nested transaction that has an id, as `Joined.nest` does, from any thread's loop."""
        try:
            return await self.in_loop(self.run.nest(transaction, result))
        except OrbitError as error:
            self.note_unserved(error, reason_of(error))
            self.interrupt_for(error)
            raise

    def note_unserved(self, error: BaseException, reason: str) -> None:
        """Record why the cluster could not serve the call that has raised `error`. An empty reason is ignored."""
        if reason:
            self._unserved[id(error)] = error, reason
            if self.parent is not None:
                self.parent.note_unserved(error, reason)

    def why_unserved(self, error: BaseException) -> str:
        """Return why the cluster could not serve the call of this scope that has raised `error`; see `unserved`.

        Return "" for any other error, and for an exception group that contains any other error.
        """
        if isinstance(error, BaseExceptionGroup):
            reasons = {self.why_unserved(inner) for inner in error.exceptions}
            if "" in reasons:
                return ""
            return NO_HOST if NO_HOST in reasons else OUTAGE
        _, reason = self._unserved.get(id(as_received(error)), (None, ""))
        return reason

    async def in_loop(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Run a coroutine in the transaction's event loop and return its result. Any thread's loop may await this."""
        if asyncio.get_running_loop() is self.loop:
            return await work
        return await asyncio.wrap_future(run_from_thread(work, self.loop))


#: The innermost scope of the running code.
current_scope: contextvars.ContextVar[Scope | None] = contextvars.ContextVar("orbit_lite.transaction", default=None)


def scope_of(owner: object) -> Scope | None:
    """Return the scope of the transaction in which the running code makes its calls through `owner`, or None.

    `owner` is a node or a client. Transactions that belong to other nodes or clients are ignored.
    """
    scope = current_scope.get()
    while scope is not None and not scope.is_released:
        if scope.run.owner is owner:
            return scope
        scope = scope.outer
    return None


def refuse_stream(owner: object, reference: AddressableReference, method: str) -> None:
    """Raise OrbitError if a streaming method is called inside a transaction of this node or client."""
    if (scope := scope_of(owner)) is not None:
        scope.check(f"{quote(method)} on {quote(str(reference))}")
        reason = "returns a stream, which transactions do not support"
        raise refusal(method, reference.addressable_type, reason, Status.FAILED_PRECONDITION)


def refuse_query(owner: object) -> None:
    """Raise InvalidQuery if the running code is inside a transaction of `owner`, a node or client.

    A transaction locks only single actors, so it could not keep a query's result from changing before the commit.
    """
    if scope_of(owner) is not None:
        raise InvalidQuery("a query cannot be part of a transaction: find the actors first, and check each one inside")
