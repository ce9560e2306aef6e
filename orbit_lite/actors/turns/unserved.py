"""Tells a call in a transaction that the cluster could not serve from a call that the program has failed.

If a transaction's function lets the error of such a call pass, the attempt is rolled back, and another follows. A
method cannot catch an outage: it is `Interrupted`, and fails with an InvocationFailed, which hides the error's class.
So that InvocationFailed carries the reason to the method's caller, and to the coordinator, which ends the attempt.

Each `Scope` records the very errors that its own calls have raised. So an error that a method raises itself never
counts, whatever its class or cause, and neither does the error of a call outside the transaction.

A transaction's function may catch such an error. If the call was never sent, the function may go on. If the call may
have run, the coordinator refuses to commit.
"""

from __future__ import annotations

from typing import Final, cast

from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    DeadlockError,
    IndexNotReady,
    InvocationFailed,
    NetworkError,
    OrbitError,
    OverloadedError,
    TransactionAborted,
)

# The reasons travel between nodes, so they must not change.
#: A node is down, stopping or out of reach. A transaction and a step run again.
OUTAGE: Final = "outage"
#: No node hosts the actor's type. Only a step without a timeout runs again.
NO_HOST: Final = "no-host"

#: Retryable errors that come from what the program does, and not from the loss of a node.
_OF_THE_PROGRAM: Final = (DeadlockError, IndexNotReady, OverloadedError, TransactionAborted)


def reason_of(error: OrbitError) -> str:
    """Return why the cluster could not serve a transaction's call that has raised `error`, or "" for other failures."""
    if isinstance(error, InvocationFailed):
        return error._unserved  # noqa: SLF001  # users get this error
    if not error.retryable:
        return NO_HOST if isinstance(error, AddressableNotFound) else ""
    if isinstance(error, NetworkError | ClusterError) and not isinstance(error, _OF_THE_PROGRAM):
        return OUTAGE
    return ""


class Interrupted(BaseException):
    """Unwinds a method whose transaction will run again. As after a crash, its `except Exception` blocks do not run."""

    def __init__(self, error: OrbitError) -> None:
        super().__init__(error.message)
        self.error = error


def uninterrupted(error: BaseException) -> BaseException:
    """Return the error of the call that has interrupted a method, or else `error` itself."""
    found = error.subgroup(Interrupted) if isinstance(error, BaseExceptionGroup) else error
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found.error if isinstance(found, Interrupted) else error


def is_retryable(error: BaseException) -> bool:
    """Return whether the cluster has raised a retryable error. An actor's listed error is that actor's answer."""
    return isinstance(error, OrbitError) and error.retryable and not is_listed(error)


def is_listed(error: BaseException) -> bool:
    """Return whether a proxy has rebuilt `error`, since the called actor lists its class in `errors`."""
    return isinstance(error.__cause__, InvocationFailed) and bool(error.__cause__.raised)


def as_received(error: BaseException) -> BaseException:
    """Return the InvocationFailed from which a proxy has rebuilt an actor's listed `error`, or else `error` itself."""
    return cast(InvocationFailed, error.__cause__) if isinstance(error, OrbitError) and is_listed(error) else error
