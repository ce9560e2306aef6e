"""Runs a transaction's function until one of its attempts commits: for nodes and clients alike.

A context variable holds the running attempt. Calls read it to join the transaction, including calls from tasks that the
function starts.
"""

from __future__ import annotations

import asyncio
import builtins
import contextvars
import random
import sys
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from math import inf
from types import SimpleNamespace
from typing import Any, Protocol, TypeVar, cast, get_type_hints

from orbit_lite.actors.arguments import parse_result, render_json
from orbit_lite.actors.forms import Form, form_of
from orbit_lite.actors.methods import refusal
from orbit_lite.backoff import Backoff
from orbit_lite.errors import OrbitError, StateUnavailable, Status, TransactionAborted, TransactionInDoubt
from orbit_lite.model import AddressableReference, Json, Outcome

__all__ = ["Joined", "Run", "current_run", "join_run", "refuse_stream", "run_transaction"]

_Result = TypeVar("_Result")
_Value = TypeVar("_Value")

_RESULT = "the transaction's result"

#: Pauses between two attempts: long enough for the older transaction to proceed.
_PAUSE = Backoff(0.004, longest=0.25, growth=2.0, low=0.25, high=1.0)


class Joined(Protocol):
    """One attempt of a transaction, for its calls. owner: the caller of actors whose calls belong to it."""

    owner: object

    @property
    def is_over(self) -> bool:
        """Whether it has ended. Tasks that it left behind make ordinary calls."""
        ...

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor within the transaction. Raises OrbitError."""
        ...

    def spoil(self, flaw: str) -> None:
        """Note that the transaction must not commit, nor run again."""
        ...


class Run(Joined, Protocol):
    """One attempt of a transaction, for the code that runs its function.

    `commit` and `roll_back` raise TransactionAborted if nothing has changed, and the function must run again if it is
    retryable.
    """

    @property
    def since(self) -> int | None:
        """When the first attempt began; None: it has called nobody yet."""
        ...

    async def commit(self, result: str) -> Outcome:
        """Commit what the function has done. result: what it returned, as JSON text.

        Return the outcome of the transaction's id: an earlier one if it has committed before. May raise
        TransactionInDoubt.
        """
        ...

    async def roll_back(self) -> None:
        """Undo the attempt, because its function raised. If this returns, the function had seen the right data."""
        ...

    async def abandon(self) -> None:
        """Undo the attempt if it is running. No effect after `commit` or `roll_back`."""
        ...


#: The attempt whose function, or whose actor's method, runs now.
current_run: contextvars.ContextVar[Joined | None] = contextvars.ContextVar("orbit_lite.transaction", default=None)


def refuse_stream(owner: object, reference: AddressableReference, method: str) -> None:
    """Raise InvocationFailed if a streaming method is called within a transaction of this caller."""
    run = current_run.get()
    if run is not None and run.owner is owner and not run.is_over:
        reason = "returns a stream, which transactions do not support"
        raise refusal(method, reference.addressable_type, reason, Status.FAILED_PRECONDITION)


async def join_run(run: Joined, function: Callable[..., Awaitable[_Result]], args: Sequence[object]) -> _Result:
    """Run a function within the current transaction. If it raises, the transaction cannot commit."""
    try:
        return await function(*args)
    except Exception as error:
        if not isinstance(error, TransactionAborted):
            run.spoil(f"a part of it raised {type(error).__name__}")
        raise


async def run_transaction(
    begin: Callable[[int | None], Awaitable[Run | Outcome]],
    function: Callable[..., Awaitable[_Result]],
    args: Sequence[object],
    *,
    settle: Callable[[], Awaitable[Outcome]] | None = None,
    timeout: float,
    most: float = inf,
) -> _Result:
    """Return what the function returned in the attempt that committed.

    begin: starts an attempt; takes `since` of the first one. settle: see `ActorCaller.outcome`; None: the caller chose
    no id. If there is one, the cluster keeps the result, and returns it when the same id comes again. timeout: seconds
    for all attempts. most: attempts.
    """
    is_named = settle is not None
    form = _result_form(function) if is_named else None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    since: int | None = None
    attempts = 0
    while True:
        run = await _begin(begin, since, deadline)
        if isinstance(run, Outcome):
            return cast(_Result, _read(run.result, form))
        try:
            result = await _call(run, function, args, deadline)
            written = _write(result, form) if is_named else "null"
            outcome = await _end(run.commit(written))
            return result if outcome.result == written else cast(_Result, _read(outcome.result, form))
        except _Again as again:
            attempts, since = attempts + 1, run.since
            pause = _PAUSE.after(attempts, random.random())
            if attempts >= most or loop.time() + pause >= deadline:
                problem = f"the transaction did not commit in {timeout:g} s and {attempts} attempts"
                failure = TransactionAborted(f"{problem}: {again}", retryable=True)
                failure.__cause__ = again.__cause__
                return cast(_Result, await _last_word(failure, settle, form))
        except Exception as error:  # noqa: BLE001  # it is raised again
            return cast(_Result, await _last_word(error, settle, form))
        finally:
            await run.abandon()
        await asyncio.sleep(pause)


async def _begin(
    begin: Callable[[int | None], Awaitable[Run | Outcome]], since: int | None, deadline: float
) -> Run | Outcome:
    """Begin an attempt. Wait for a database that must tell whether the id has committed."""
    while True:
        try:
            return await begin(since)
        except StateUnavailable:
            if asyncio.get_running_loop().time() + _PAUSE.longest >= deadline:
                raise
        await asyncio.sleep(_PAUSE.longest)


async def _last_word(error: Exception, settle: Callable[[], Awaitable[Outcome]] | None, form: Form | None) -> Any:
    """Raise the error, or return the result of an earlier run under the same id.

    That run may have committed without this node's knowledge, and so have caused the error. If it has not committed
    yet, it never will, because the caller learns that nothing has changed.
    """
    if settle is None or isinstance(error, TransactionInDoubt):
        raise error
    try:
        earlier = await settle()
    except OrbitError as doubt:
        problem = f"it raised {type(error).__name__}, and nobody knows whether it had committed before"
        raise TransactionInDoubt(f"{problem}: {doubt}") from error
    if not earlier.is_committed:
        raise error
    return _read(earlier.result, form)


class _Again(Exception):
    """The attempt has changed nothing, and the next one may commit."""


async def _call(
    run: Run, function: Callable[..., Awaitable[_Result]], args: Sequence[object], deadline: float
) -> _Result:
    """Run the function once. Raises what it raises, once the attempt is undone, or _Again."""
    token = current_run.set(run)
    limit = asyncio.timeout_at(deadline)
    try:
        async with limit:
            return await function(*args)
    except Exception as error:
        if limit.expired() and isinstance(error, builtins.TimeoutError):
            raise _Again("its function ran out of time") from error
        await _end(run.roll_back())
        if isinstance(error, OrbitError) and error.retryable and not isinstance(error, builtins.TimeoutError):
            raise _Again(str(error)) from error  # for example, an actor's node died and it will get another
        raise
    finally:
        current_run.reset(token)


async def _end(work: Awaitable[_Value]) -> _Value:
    """End an attempt. Raises _Again if the function must run again."""
    try:
        return await work
    except TransactionAborted as error:
        if error.retryable:
            raise _Again(error.message) from error
        raise


def _result_form(function: Callable[..., object]) -> Form | None:
    """Return how the function's result travels as JSON, by its annotation; None: as it is."""
    try:
        return _form_in(function.__module__, function.__annotations__.get("return", Any))
    except (AttributeError, NameError, TypeError):  # not a plain function, or it uses local names
        return None


@lru_cache(256)
def _form_in(module: str, annotation: Any) -> Form | None:
    """Return the form of an annotation, which may be text that names things of this module."""
    names = {"Json": Any, **getattr(sys.modules.get(module), "__dict__", {})}
    return form_of(get_type_hints(SimpleNamespace(__annotations__={"return": annotation}), names)["return"])


def _write(result: object, form: Form | None) -> str:
    return render_json(result if form is None else form.dump(result, _RESULT), _RESULT)


def _read(text: str, form: Form | None) -> Any:
    value = parse_result(text)
    return value if form is None else form.load(value, _RESULT)
