"""Decide whether to retry a failed call, and when (gRFC A6). Without I/O.

*Whether* depends on `executed`: a call that certainly did not run may always be retried. One that may have run is
retried only if running it twice does no harm. *When* is exponential backoff with full jitter, never past the deadline,
which covers all attempts. A budget per endpoint keeps retries from multiplying the load on a failing server.

`attempt_timeout` limits an attempt only if a retry can follow it, so that this limit alone never fails a call.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from orbit_lite import _compat
from orbit_lite.backoff import FAILOVER, Backoff
from orbit_lite.errors import ConnectError, Executed, OrbitError, Status, TimeoutError
from orbit_lite.rpc.rpc_config import RetryConfig, TransportConfig
from orbit_lite.rpc.wire.errors import RpcError
from orbit_lite.rpc.wire.metadata import PUSHBACK_METADATA
from orbit_lite.rpc.wire.overload import was_shed

__all__ = ["PUSHBACK_METADATA", "RetryBudget", "RetryPolicy", "pushback_of"]

_MILLISECONDS = re.compile(r"[0-9]{1,9}")
#: Seconds. Calls that are retried until their deadline must not spin.
_SHORTEST = 0.01


class RetryBudget:
    """Token bucket of one endpoint or service (gRFC A6, throttling): a retry needs more than half of the tokens.

    throttling: the tokens and the ratio of a service config, which replace those of `config`.
    """

    __slots__ = ("_most", "_ratio", "is_full", "tokens")

    def __init__(self, config: RetryConfig, throttling: tuple[float, float] | None = None) -> None:
        self._most, self._ratio = throttling or (config.budget_tokens, config.budget_ratio)
        self.tokens = self._most
        self.is_full = True

    @property
    def allows(self) -> bool:
        """Whether a retry is allowed now."""
        return self._most == 0 or self.tokens > self._most / 2

    def succeeded(self) -> None:
        """Note a successful call."""
        self.tokens = min(self._most, self.tokens + self._ratio)
        self.is_full = self.tokens == self._most

    def failed(self) -> None:
        """Note a failure that might be retried. Call this before you read `allows`."""
        self.tokens = max(0.0, self.tokens - 1.0)
        self.is_full = False


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Decides after each failure of a call."""

    transport: TransportConfig
    config: RetryConfig

    @property
    def backoff(self) -> Backoff:
        """Delays between attempts."""
        transport, config = self.transport, self.config
        return Backoff(
            transport.retry_backoff_initial,
            config.backoff_max,
            transport.retry_backoff_multiplier,
            low=1.0 - config.jitter,
            high=1.0,
        )

    @property
    def failover(self) -> Backoff | None:
        """Delays between the attempts of an actor call; None = no retries.

        Such a call must outlast the restart of a node, and find the actor's new home soon after. So neither the number
        of attempts nor the budget ends it, and both delay and jitter have a limit.
        """
        if not self.transport.retry_attempts:
            return None
        backoff = self.backoff
        first, longest = max(backoff.first, _SHORTEST), min(max(backoff.longest, _SHORTEST), FAILOVER.longest)
        return replace(backoff, first=first, longest=longest, low=max(backoff.low, FAILOVER.low))

    def may_repeat(self, error: OrbitError, *, idempotent: bool) -> bool:
        """Return whether a retry is harmless and may help, apart from attempts, budget and deadline."""
        if not error.retryable:
            return False
        if isinstance(error, RpcError) and error.code not in self.config.retryable_codes:
            return False
        return error.executed is Executed.NO or idempotent

    def attempt_limit(self, *, failures: int, remaining: float, idempotent: bool, budget: RetryBudget) -> float | None:
        """Return the seconds that the next attempt may take, or None if it has all the time that remains.

        Args:
            failures: number of attempts so far, all failed, from 0.
            remaining: seconds until the deadline.
        """
        limit = self.transport.attempt_timeout
        if limit is None or not idempotent:
            return None
        if Status.DEADLINE_EXCEEDED not in self.config.retryable_codes:
            return None
        if failures >= self.transport.retry_attempts or not budget.allows:
            return None
        longest_wait = self.backoff.after(failures + 1, 1.0)
        if limit + longest_wait >= remaining:
            return None
        return limit

    def delay(
        self,
        error: OrbitError,
        *,
        failures: int,
        remaining: float | None,
        idempotent: bool,
        budget: RetryBudget,
        draw: float,
        was_limited: bool = False,
    ) -> float | None:
        """Return the seconds to wait before the next attempt, or None if the call has failed for good.

        failures: number of attempts so far, all failed, from 1. remaining: seconds until the deadline. draw: random
        number in 0..1. was_limited: the attempt had an `attempt_limit`. Charges the failure to the budget if it might
        be retried.
        """
        if not self.may_repeat(error, idempotent=idempotent):
            return None
        if not was_shed(error):  # a server sheds many calls together, and the concurrency limit paces their retries
            budget.failed()
        if failures > self.transport.retry_attempts:
            return None
        if isinstance(error, TimeoutError) and remaining is not None and remaining <= 0.0:
            return None
        # The budget allowed this retry when the attempt got its limit. Other calls may have spent the tokens since.
        # A short limit also causes a ConnectError, if the next dial begins after it.
        is_granted = was_limited and isinstance(error, TimeoutError | ConnectError)
        if not is_granted and not budget.allows:
            return None
        wait = pushback_of(error)
        if wait is None:
            wait = self.backoff.after(failures, draw)
        if wait < 0.0 or (remaining is not None and wait >= remaining):
            return None
        return wait

    @_compat.deprecated("use .backoff.after(failures, 1.0)")
    def bound(self, failures: int) -> float:
        return self.backoff.after(failures, 1.0)


def note_execution(error: OrbitError, may_have_run: bool) -> bool:
    """Make an attempt's `executed` describe the whole call. Return whether any attempt may have run.

    Args:
        may_have_run: the result for the attempt before; False for the first one.
    """
    if error.executed is Executed.NO and may_have_run:
        error.executed = Executed.MAYBE
    return error.executed is not Executed.NO


def pushback_of(error: OrbitError) -> float | None:
    """Return the seconds that the server asked for: negative = it forbids a retry, None = it did not say."""
    values = [value for name, value in error.metadata if name == PUSHBACK_METADATA]
    if not values:
        return None
    text = values[-1]
    if len(values) > 1 or not isinstance(text, str) or not _MILLISECONDS.fullmatch(text):
        return -1.0
    return int(text) / 1000
