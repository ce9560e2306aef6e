"""The attempts of one call to one endpoint of a pool."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from orbit_lite.rpc.client.calls.attempts import Attempts, C, RetryRules
from orbit_lite.rpc.client.calls.limit_pause import LimitPause
from orbit_lite.rpc.client.calls.record import AttemptRecord
from orbit_lite.rpc.client.pool_endpoint import PoolEndpoint
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.log_limit import LogLimit


class PoolAttempts(Attempts[C]):
    """Runs the attempts of one call to one endpoint of a pool.

    If possible, a retry uses a different connection than the attempt that has just failed.

    Args:
        make_channel: returns the channel of a new attempt, which reports to the given record.
    """

    def __init__(
        self,
        endpoint: PoolEndpoint,
        make_channel: Callable[[AttemptRecord], C],
        rules: RetryRules,
        deadline: Deadline | None,
        *,
        is_unary: bool,
    ) -> None:
        super().__init__(rules, inf if deadline is None else deadline.at, is_unary=is_unary)
        self._endpoint = endpoint
        self._make_channel = make_channel
        self._refills_budget = not is_unary  # the endpoint refills it for every unary call, with or without retries

    async def pick(self) -> C:
        return self._make_channel(self)

    @property
    def log_limit(self) -> LogLimit:
        return self._endpoint.retry_log

    @property
    def limit_pause(self) -> LimitPause:
        return self._endpoint.limit_pause
