"""Which transaction a call belongs to.

A transaction owns every call that begins inside it. The code inside is a `Scope`: the transaction's function, a nested
one, or a method that either has called. A context variable holds the scope, so it also covers the tasks and threads
that this code starts. Once the code has ended, their calls are refused. Only the tasks of a method that has returned
leave the transaction, since they belong to the actor.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol, TypeVar

from orbit_lite._values.methods import refusal
from orbit_lite.errors import InvalidQuery, Status, TransactionAborted, quote
from orbit_lite.model import AddressableReference, Json, Outcome

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")


class Joined(Protocol):
    """One attempt of a transaction, for its calls. owner: the node or client whose calls belong to it."""

    owner: object

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor within the transaction. Raises OrbitError."""
        ...

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Begin a nested transaction with an id (result None), or end it with its result as JSON text.

        Return the id's outcome: if it has committed, or has ended in this attempt, nothing begins. Raises OrbitError.
        """
        ...

    def spoil(self, flaw: str) -> None:
        """Note that the transaction must not commit, nor run again."""
        ...


class Scope:
    """Code inside one attempt. id: that of the transaction whose function it is, if that has one.

    parent: the scope in which a nested transaction began. calls, nested: how many of those that began here are open.
    has_nested: whether any nested transaction began here. is_released: it is a method's, which has returned.
    """

    __slots__ = (
        "_ending",
        "calls",
        "has_nested",
        "id",
        "is_released",
        "loop",
        "nested",
        "outer",
        "parent",
        "run",
    )

    def __init__(self, run: Joined, id: str | None = None, parent: Scope | None = None) -> None:
        self.run = run
        self.id = id
        self.parent = parent
        self.calls = self.nested = 0
        self.has_nested = self.is_released = False
        self._ending = ""
        self.loop: asyncio.AbstractEventLoop = asyncio.get_running_loop() if parent is None else parent.loop
        outer = current_scope.get()
        #: The scope around this one, which may belong to another node or client.
        self.outer: Scope | None = None if outer is None or outer.is_released else outer

    @property
    def has_ended(self) -> bool:
        """Whether nothing may begin here any more."""
        return bool(self._ending) or (self.parent is not None and self.parent.has_ended)

    def is_within(self, id: str) -> bool:
        """Return whether the transaction of this id is the scope's own, or one around it."""
        return self.id == id or (self.parent is not None and self.parent.is_within(id))

    def end(self, *, has_returned: bool) -> None:
        """Note the end of a transaction's function. If it leaves work in progress, the transaction cannot commit."""
        self._ending = "returned" if has_returned else "failed"
        if has_returned and (count := self.calls + self.nested):
            self.run.spoil(f"its function returned before {count} of its calls had: await all of them")

    def end_method(self, *, has_returned: bool) -> None:
        """Note the end of a method that the transaction has called. A second call has no effect."""
        if self.is_released or self._ending:
            return
        self.is_released, self._ending = has_returned, "" if has_returned else "failed"
        if self.nested:
            self.run.spoil("a method ended before its nested transaction had: await it")
        elif self.has_nested and not has_returned:  # its actor is rolled back, and the others of that one are not
            self.run.spoil("a method raised after its nested transaction")

    def check(self, what: str) -> None:
        """Raise TransactionAborted if the scope has ended. what: the thing that begins."""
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
        finally:
            self.calls -= 1

    async def in_loop(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Do work in the transaction's event loop, from any thread."""
        if asyncio.get_running_loop() is self.loop:
            return await work
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self.loop))


#: The innermost scope of the running code.
current_scope: contextvars.ContextVar[Scope | None] = contextvars.ContextVar("orbit_lite.transaction", default=None)


def scope_of(owner: object) -> Scope | None:
    """Return the scope of the running code's calls through this node or client; None: they are ordinary."""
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
    """Raise InvalidQuery inside a transaction of this node or client, whose locks could not keep a result true."""
    if scope_of(owner) is not None:
        raise InvalidQuery("a query cannot be part of a transaction: find the actors first, and check each one inside")
