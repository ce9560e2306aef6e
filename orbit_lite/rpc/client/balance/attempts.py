"""Decide whether and when a balanced call gets another attempt (gRFC A6). Without I/O; times are monotonic seconds.

A *failover* goes to another endpoint at once, and costs no token of the retry budget: when a server dies, all its calls
fail together, and the others can take them. It follows a refusal, and a lost connection if the method may run twice.
A *retry* waits and costs a token, as the method's retryPolicy says or else as `retry` does. A *hedge* begins while
earlier attempts still run.
"""

from __future__ import annotations

from math import inf

from orbit_lite.errors import ConnectionLost, Executed, OrbitError, Status
from orbit_lite.rpc.client.balance.rules import Hedging, Retry
from orbit_lite.rpc.client.retry import RetryBudget, RetryPolicy, pushback_of

__all__ = ["Hedges", "Retries"]

#: Refused attempts of a hedged call that do not count against its maximum.
_FREE_REFUSALS = 3


class Retries:
    """The failures of one call. rule: the method's retryPolicy; None = `policy` decides."""

    def __init__(self, policy: RetryPolicy, rule: Retry | None, budget: RetryBudget, *, idempotent: bool) -> None:
        self._policy = policy
        self._rule = rule
        self._budget = budget
        self._idempotent = idempotent
        self._refusals = self._failures = self._backoffs = 0
        self._was_limited = False

    def attempt_limit(self, remaining: float) -> float | None:
        """Return the seconds that the next attempt of a unary call may take; None = all that remain."""
        if self._rule is not None:  # a retryPolicy has no limit for an attempt (gRFC A6)
            return None
        limit = self._policy.attempt_limit(
            failures=self._failures, remaining=remaining, idempotent=self._idempotent, budget=self._budget
        )
        self._was_limited = limit is not None
        return limit

    def delay(
        self, error: OrbitError, *, remaining: float, has_other: bool, is_committed: bool, draw: float
    ) -> float | None:
        """Return the seconds before the next attempt, or None if the call has failed for good.

        remaining: seconds until the deadline. has_other: the call has not tried all endpoints. is_committed: the server
        sent response headers before the error. draw: random number in 0..1.
        """
        policy, rule = self._policy, self._rule
        if remaining <= 0.0:
            return None
        retries = policy.transport.retry_attempts
        is_refusal = policy.may_repeat(error, idempotent=False) and pushback_of(error) is None
        if is_refusal and has_other and self._refusals < retries:
            self._refusals += 1
            return 0.0
        self._failures += 1
        may_run_twice = self._idempotent if rule is None else error.code in rule.codes and not is_committed
        # A server that stops ends all its calls with UNAVAILABLE. Only the first one is free: all servers may say it.
        has_stopped = rule is None and self._failures == 1 and _is_unavailable(error, policy)
        if (isinstance(error, ConnectionLost) or has_stopped) and has_other and may_run_twice:
            return 0.0 if self._failures <= (retries if rule is None else rule.attempts - 1) else None
        if rule is None:
            return policy.delay(
                error,
                failures=self._failures,
                remaining=remaining,
                idempotent=self._idempotent,
                budget=self._budget,
                draw=draw,
                was_limited=self._was_limited,
            )
        wait = self._by_rule(rule, error, draw)
        return wait if 0.0 <= wait < remaining and not is_committed else None

    def _by_rule(self, rule: Retry, error: OrbitError, draw: float) -> float:
        """Return the delay; negative = no retry."""
        pushback, is_listed = pushback_of(error), error.code in rule.codes and not _is_hopeless(error)
        if is_listed or (pushback is not None and pushback < 0.0):
            self._budget.failed()
        if not is_listed or self._failures >= rule.attempts or not self._budget.allows:
            return -1.0
        self._backoffs = self._backoffs + 1 if pushback is None else 0
        return rule.backoff.after(self._backoffs, draw) if pushback is None else pushback


class Hedges:
    """The attempts of one hedged call. attempts_retry: each retries by itself, so none begins after one has failed."""

    def __init__(self, rule: Hedging, budget: RetryBudget, *, attempts_retry: bool = False) -> None:
        #: When the next attempt is due; inf = never.
        self.next_at = -inf
        self._rule = rule
        self._budget = budget
        self._attempts_retry = attempts_retry
        self._left = rule.attempts
        self._refusals = 0
        self._is_free = True  # whether the next attempt needs no budget

    def begin(self, now: float) -> bool:
        """Return whether another attempt begins now."""
        if now < self.next_at:
            return False
        begins, self._is_free = self._is_free or self._budget.allows, False
        self._left -= begins
        self.next_at = now + self._rule.delay if begins and self._left else inf
        return begins

    def succeeded(self) -> None:
        """Note that an attempt has returned the result."""
        self._budget.succeeded()

    def survives(self, error: OrbitError, now: float) -> bool:
        """Note a failed attempt. Return False if its error ends the whole call."""
        pushback = pushback_of(error)
        is_refusal = error.retryable and error.executed is Executed.NO
        if is_refusal and self._refusals < _FREE_REFUSALS:
            self._left, self._refusals = self._left + 1, self._refusals + 1
        self._is_free = is_refusal or isinstance(error, ConnectionLost)
        if not self._is_free:
            if error.code not in self._rule.codes or _is_hopeless(error):
                return False
            self._budget.failed()
        if self._attempts_retry or (pushback is not None and pushback < 0.0):
            self._left, self._refusals = 0, _FREE_REFUSALS
        self.next_at = now + (pushback or 0.0) if self._left else inf
        return True


def _is_unavailable(error: OrbitError, policy: RetryPolicy) -> bool:
    return error.code is Status.UNAVAILABLE and policy.may_repeat(error, idempotent=True) and pushback_of(error) is None


def _is_hopeless(error: OrbitError) -> bool:
    """Return whether the error says, despite its class, that no retry helps: a message too large, a closed channel."""
    return type(error).retryable and not error.retryable
