"""Runs a transaction's function until one of its attempts commits: for nodes and clients alike."""

from __future__ import annotations

import asyncio
import builtins
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol, TypeVar, cast

from orbit_lite._base.backoff import Backoff
from orbit_lite.actors.model.json_values import parse_result, render_json
from orbit_lite.actors.model.limits import outcome_problem
from orbit_lite.actors.store.answers import LASTING
from orbit_lite.actors.transactions.fingerprints import Fingerprints
from orbit_lite.actors.turns.scope import Joined, Scope, current_scope
from orbit_lite.actors.turns.unserved import OUTAGE, as_received, is_retryable, uninterrupted
from orbit_lite.actors.values.changes.stamps import BLANK
from orbit_lite.actors.values.forms import result_form
from orbit_lite.actors.values.record import hidden_stamp, split_stamp, with_stamp
from orbit_lite.errors import OrbitError, StateUnavailable, TransactionAborted, TransactionInDoubt
from orbit_lite.model import Outcome

_Result = TypeVar("_Result")
_Value = TypeVar("_Value")

_RESULT = "the transaction's result"

#: Pauses between two attempts: long enough for the older transaction to proceed.
_PAUSE = Backoff(0.004, longest=0.25, growth=2.0, low=0.25, high=1.0)


class Run(Joined, Protocol):
    """One attempt of a transaction, which can be committed or rolled back once the transaction's function has ended.

    `commit` and `roll_back` raise TransactionAborted if the attempt was aborted. None of its changes has then taken
    effect. If that error is retryable, the transaction's function must run again.
    """

    #: Functions that the caller must await after the commit, each with a deadline.
    afterwards: Sequence[Callable[[float], Awaitable[None]]]

    @property
    def since(self) -> int | None:
        """When the transaction's first attempt began, in Unix ms; None if it has called no actor yet."""
        ...

    async def commit(self, result: str) -> Outcome:
        """Commit the attempt's changes.

        Args:
            result: what the function returned, as JSON text.

        Returns:
            The outcome of the transaction's id. If the id has committed before, this is the earlier outcome.

        Raises:
            TransactionInDoubt: it is unknown whether the changes were committed.
        """
        ...

    async def roll_back(self) -> None:
        """Undo the attempt, because the transaction's function has raised an exception.

        If this method returns normally, the function has read consistent data, so its exception is valid. Otherwise the
        method raises TransactionAborted.
        """
        ...

    async def abandon(self) -> None:
        """Clean up the attempt without waiting for other nodes. This is the last method called on every attempt.

        The attempt is rolled back, unless its commit has already been sent to the log.
        """
        ...


async def run_transaction(
    begin: Callable[[int | None], Awaitable[Run | Outcome]],
    function: Callable[..., Awaitable[_Result]],
    args: Sequence[object],
    *,
    id: str | None = None,
    settle: Callable[[], Awaitable[Outcome]] | None = None,
    timeout: float,
    may_retry: Callable[[int], bool] = lambda _: True,
    queued: Callable[[], float] = lambda: 0.0,
    limits: list[asyncio.Timeout] | None = None,
) -> _Result:
    """Run a function as a transaction, and retry until an attempt commits. Return that attempt's result.

    Args:
        begin: starts an attempt. It gets the start time of the first attempt (`Run.since`), or None at first.
        function: the transaction's function.
        args: its arguments.
        id: the id that the caller has chosen, if any. Then the cluster saves the result, and returns it when the same
            work is repeated with that id.
        settle: returns whether that id has committed, and aborts its running attempts; None without an id.
        timeout: the seconds for all attempts together.
        may_retry: takes the number of failed attempts, and returns whether to make another.
        queued: returns the seconds that the last `begin` has spent waiting. They are added to the time limit.
        limits: a list into which each attempt puts its timeout while it runs, so that other code can extend that
            timeout; see `Waits.limits`.
    """
    saved = None if settle is None else _Saved(id or "", function, args)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    since: int | None = None
    attempts, limits = 0, [] if limits is None else limits
    while True:
        run = await _begin(begin, since, deadline)
        if isinstance(run, Outcome):
            return cast(_Result, cast(_Saved, saved).read(run.result))
        limits.append(limit := asyncio.timeout_at(deadline + queued()))
        try:
            try:
                result = await _call(run, Scope(run, id), function, args, limit)
                written = "null" if saved is None else saved.write(result)
                outcome = await _end(run.commit(written))
            finally:
                limits.remove(limit)
                deadline = limit.when() or deadline
                await run.abandon()
        except _Again as again:
            attempts, since = attempts + 1, run.since
            pause = _PAUSE.after(attempts, random.random())
            is_late = loop.time() + pause >= deadline
            if is_late or not may_retry(attempts):
                spent = f"{timeout:g} s and {attempts} attempts" if is_late else f"{attempts} attempts"
                problem = f"the transaction did not commit in {spent}"
                failure = TransactionAborted(f"{problem}: {again}", retryable=True)
                failure.__cause__ = again.__cause__
                return cast(_Result, await _last_word(failure, settle, saved))
        except Exception as error:  # noqa: BLE001  # it is raised again
            return cast(_Result, await _last_word(error, settle, saved))
        else:
            for work in run.afterwards:
                await work(deadline)
            is_own = outcome.result.removesuffix(LASTING) == written
            return result if saved is None or is_own else cast(_Result, saved.read(outcome.result))
        await asyncio.sleep(pause)


async def run_nested(
    outer: Scope,
    function: Callable[..., Awaitable[_Result]],
    args: Sequence[object],
    *,
    id: str | None,
    timeout: float | None,
) -> _Result:
    """Run a function as a nested transaction, whose changes commit together with the enclosing transaction.

    If the function raises or times out, the enclosing transaction can no longer commit.
    """
    outer.check("a transaction")
    run, limit = outer.run, asyncio.timeout(timeout)
    outer.nested += 1
    outer.has_nested = True
    try:
        async with limit:
            if id is None or outer.is_within(id):
                return await _run_in(Scope(run, None, outer), function, args)
            saved = _Saved(id, function, args)
            if (known := await outer.nest(id, None)).is_committed:
                return cast(_Result, saved.read(known.result))
            result = await _run_in(Scope(run, id, outer), function, args)
            await outer.nest(id, saved.write(result))
            return result
    except BaseException as error:
        if uninterrupted(error) is not error:  # its method fails, and another attempt may commit
            raise
        if limit.expired() and isinstance(error, builtins.TimeoutError):
            run.spoil(problem := f"a nested transaction did not end in {timeout:g} s")
            raise TransactionAborted(problem, retryable=False) from error
        if not (isinstance(error, TransactionAborted) and is_retryable(error)):  # else the attempt has ended already
            run.spoil(f"a part of it raised {type(error).__name__}")
        raise
    finally:
        outer.nested -= 1


async def _run_in(scope: Scope, function: Callable[..., Awaitable[_Result]], args: Sequence[object]) -> _Result:
    token, has_returned = current_scope.set(scope), False
    try:
        result = await function(*args)
        has_returned = True
        return result
    finally:
        scope.end(has_returned=has_returned)
        current_scope.reset(token)


async def _begin(
    begin: Callable[[int | None], Awaitable[Run | Outcome]], since: int | None, deadline: float
) -> Run | Outcome:
    """Begin an attempt of a transaction by calling `begin`, and return what `begin` returns.

    `begin` first asks the database whether a transaction with the same id has already committed. If the database is
    unavailable, call `begin` again until the deadline.
    """
    while True:
        try:
            return await begin(since)
        except StateUnavailable:
            if asyncio.get_running_loop().time() + _PAUSE.longest >= deadline:
                raise
        await asyncio.sleep(_PAUSE.longest)


async def _last_word(error: Exception, settle: Callable[[], Awaitable[Outcome]] | None, saved: _Saved | None) -> Any:
    """Handle a transaction that has failed: raise `error`, or return the result of an earlier commit of its id.

    The same transaction id may have been submitted before, and may have committed without this node's knowledge. That
    commit may even be the cause of `error`.

    `settle` finds out. If the id has not committed, `settle` also makes sure that the earlier attempts never will. That
    is needed because `error` tells the caller that nothing has changed.
    """
    if settle is None or saved is None or isinstance(as_received(error), TransactionInDoubt):
        raise error
    try:
        earlier = await settle()
    except OrbitError as doubt:
        problem = f"it raised {type(error).__name__}, and nobody knows whether it had committed before"
        raise TransactionInDoubt(f"{problem}: {doubt}") from error
    if not earlier.is_committed:
        raise error
    return saved.read(earlier.result)


class _Again(Exception):
    """Raised when an attempt of a transaction was aborted without any effect, and another attempt should follow."""


async def _call(
    run: Run, scope: Scope, function: Callable[..., Awaitable[_Result]], args: Sequence[object], limit: asyncio.Timeout
) -> _Result:
    """Run the transaction's function once, and return its result.

    If the function raises, roll the attempt back. Then raise `_Again` if another attempt may succeed, or else re-raise
    the function's exception.
    """
    try:
        async with limit:
            return await _run_in(scope, function, args)
    except Exception as error:
        if limit.expired() and isinstance(error, builtins.TimeoutError):
            raise _Again("its function ran out of time") from error
        await _end(run.roll_back())
        if is_passing(error, scope):
            raise _Again(str(error)) from error  # for example, an actor's node died and it will get another
        raise


def is_passing(error: BaseException, scope: Scope) -> bool:
    """Return whether an error of the transaction's function in `scope` is temporary, so that another attempt follows.

    An exception group is temporary if all of its errors are.
    """
    if isinstance(error, BaseExceptionGroup):
        return all(is_passing(inner, scope) for inner in error.exceptions)
    if scope.why_unserved(error) == OUTAGE:
        return True
    return is_retryable(error) and not isinstance(error, builtins.TimeoutError)


async def _end(work: Awaitable[_Value]) -> _Value:
    """Await the commit or rollback of a transaction's attempt.

    If that raises a retryable TransactionAborted, raise `_Again` instead, which asks for another attempt.
    """
    try:
        return await work
    except TransactionAborted as error:
        if error.retryable:
            raise _Again(error.message) from error
        raise


class _Saved:
    """Writes and reads the result that the cluster saves under a transaction's id."""

    def __init__(self, id: str, function: Callable[..., object], args: Sequence[object]) -> None:
        self._form = result_form(function)
        self._fingerprints = Fingerprints(id, function, args)

    def write(self, result: object) -> str:
        form = self._form
        written = render_json(result if form is None else form.dump(result, _RESULT), _RESULT)
        if form is not None and (stamp := form.stamp()) not in ("", BLANK):
            written = with_stamp(written.encode(), stamp).decode()
        if problem := outcome_problem(written):
            raise TransactionAborted(problem)
        return written + self._fingerprints.text

    def read(self, text: str) -> Any:
        """Return the result of an earlier commit. Raises IdempotencyKeyReused if that has done other work."""
        self._fingerprints.check(text)
        value = parse_result(text)
        return value if self._form is None else self._form.load(value, _RESULT, stamp=hidden_stamp(text) or BLANK)


def without_stamp(outcome: Outcome) -> Outcome:
    """Return a copy of a transaction's outcome that can be given to user code.

    The copy's result lacks the stamp, an internal text that identifies the version of the result's classes, and
    the space that follows its JSON.
    """
    return Outcome(outcome.is_committed, split_stamp(outcome.result.encode())[0].decode().rstrip())
