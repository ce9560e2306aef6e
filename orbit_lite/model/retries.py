"""Decides whether a failed call of an actor is retried, and when. No I/O: times and random numbers are arguments.

Only the original caller retries a call, or the first node in place of a caller on Orbit-RS's stream. A node that
forwards any other call never retries it. A call that did not run is safe to retry.
A call that may have run is retried only as an `Attempt` that says so, and while a durable actor remembers its answer.
"""

from __future__ import annotations

import enum
from collections.abc import Container
from dataclasses import dataclass, replace
from typing import Final

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import (
    ClusterError,
    DeadlockError,
    DrainingError,
    Executed,
    IndexNotReady,
    LoadShed,
    NetworkError,
    OrbitError,
    OverloadedError,
    Status,
    StorageError,
    TimeoutError,
    TransactionAborted,
)
from orbit_lite.model.messages import Attempt
from orbit_lite.model.records import ANSWERS_KEPT

#: A node's retries of a call that nothing makes it wait for: a few seconds, in which a restarting node hands off its
#: actors.
_NODE_RETRIES = 6
#: Before the only retry of a call in a transaction.
_IN_TRANSACTION: Final = Backoff(0.05, low=0.5, high=1.0)
#: Most growth from one pause of a client to the next while a node is away, so that it finds the new home soon.
_CLIENT_GROWTH: Final = 1.12
#: How often a scheduled call is tried, and the pauses in between: about 8 hours in all.
SCHEDULED_ATTEMPTS: Final = 20
_SCHEDULED: Final = Backoff(1.0, 3600.0, growth=2.0)
#: The pauses of a scheduled call that has met crashes.
REST: Final = Backoff(30.0, 3600.0, growth=2.0)
#: Ends the message of an error that forbids retries, because the call ends nodes. It reaches callers' callers as text.
GIVEN_UP: Final = "it is not tried again by itself"


class Caller(enum.Enum):
    """The kind of caller that retries a call. Each kind has its own retry rules."""

    CLIENT = enum.auto()
    """Retries until the deadline, whatever is wrong with a node."""
    NODE = enum.auto()
    """Retries until the deadline if the actor is durable, if the call may have run, or if a store has failed: the
    cluster then finds a new home once a lease expires. It does not retry a deadlock, since its own method is in it."""
    TRANSACTION = enum.auto()
    """Retries once, since it holds other actors meanwhile. Then it releases them, and runs again as a whole."""


@dataclass(slots=True)
class Retries:
    """Decides whether and when one failed call is retried, and keeps the state of its retries."""

    caller: Caller
    #: None: no retries that need a pause, and none of a call that may have run.
    backoff: Backoff | None
    deadline: float
    #: The attempt that follows one that may have run; None: none may.
    repeat: Attempt | None = None
    is_durable: bool = False
    #: The number of attempts and the statuses of a service config's retryPolicy.
    policy: tuple[int, Container[Status]] | None = None
    #: The first error after which the call may have run. From then on it is sent as `repeat`.
    doubt: OrbitError | None = None
    pauses: int = 0

    def allow(self, error: OrbitError, now: float) -> bool:
        """Note a failed attempt, and return whether another one is harmless and may succeed."""
        if error.executed is not Executed.NO:
            if self.repeat is None or self.backoff is None:
                return False
            if self.doubt is None:
                self.doubt, self.deadline = error, min(self.deadline, now + ANSWERS_KEPT / 2)
        return error.retryable and now < self.deadline and self._may_help(error)

    def _may_help(self, error: OrbitError) -> bool:
        if self.caller is Caller.TRANSACTION:
            return not self.pauses and not isinstance(error, OverloadedError | DeadlockError | TransactionAborted)
        if isinstance(error, IndexNotReady) and error.executed is Executed.YES:
            return False  # the node has waited, and a retry would end in a timeout that hides why
        if isinstance(error, OverloadedError):  # the actor is, whichever node takes the call
            return isinstance(error, LoadShed)  # only a node is, and the concurrency limit paces the retries
        if self.caller is Caller.CLIENT:
            return isinstance(error, NetworkError | TimeoutError | ClusterError)
        is_patient = self.is_durable or self.doubt is not None or isinstance(error, StorageError)
        return not isinstance(error, DeadlockError) and (is_patient or self.pauses < _NODE_RETRIES)

    def pause(self, error: OrbitError, now: float, draw: float) -> float | None:
        """Return the seconds to wait before the next attempt, or None to give up. Call this after `allow` said yes.

        A client may skip this method, and retry at once, if it goes on to a node that it has not tried yet.

        Args:
            draw: a random number from 0 to 1, for jitter.
        """
        self.pauses += 1
        if (backoff := self.backoff) is None:
            return None
        if self.policy is not None:
            if self.pauses >= self.policy[0] or error.code not in self.policy[1]:
                return None
        elif self.caller is Caller.TRANSACTION:
            backoff = _IN_TRANSACTION
        elif self.caller is Caller.CLIENT and not isinstance(error, LoadShed | DrainingError):
            backoff = replace(backoff, growth=min(backoff.growth, _CLIENT_GROWTH))
        pause = backoff.after(self.pauses, draw)
        return pause if now + pause < self.deadline else None

    def after(self, error: OrbitError, now: float, draw: float) -> float | None:
        """Record a failed attempt, and return the seconds until the next attempt, or None to give up."""
        return self.pause(error, now, draw) if self.allow(error, now) else None

    def final(self, error: OrbitError) -> OrbitError:
        """Return the error to raise when the retries end. It never says "did not run" if any attempt may have run."""
        return self.doubt if self.doubt is not None and error.executed is Executed.NO else error


def is_given_up(error: OrbitError) -> bool:
    """Return whether the error says that a node has refused a call for good, because that call crashes nodes.

    The refused call need not be the call that has raised `error`. It may also be a nested call, whose error has
    propagated.

    There is no error code for this case. Nodes of all releases signal it only by the phrase `GIVEN_UP` in the error's
    message, so that phrase must never change.
    """
    return GIVEN_UP in error.message


def scheduled_pause(error: OrbitError, attempts: int, draw: float, *, rest: int = 0) -> float | None:
    """Return the seconds until a failed scheduled call is retried, or None to park it until an operator retries it.

    No caller waits for a scheduled call, so every kind of error is retried.

    Args:
        attempts: how many attempts have failed, including those before an operator's retry.
        draw: a random number from 0 to 1, for jitter.
        rest: if the call now rests after crashes, the number of this rest, from 1.
    """
    failures = attempts % SCHEDULED_ATTEMPTS
    if not failures:
        return None
    if rest:
        return REST.after(rest, draw)
    return None if is_given_up(error) else _SCHEDULED.after(failures, draw)


def longest_scheduled_pause(attempts: int) -> float:
    """Return the longest delay, in seconds, before a scheduled call is retried after `attempts` failed attempts.

    The bound holds both for one-time calls and for calls that are scheduled to repeat.
    """
    return _SCHEDULED.after(min(max(1, attempts), SCHEDULED_ATTEMPTS), 1.0)
