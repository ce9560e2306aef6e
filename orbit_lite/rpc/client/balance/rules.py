"""The values of a service config. Defaults are those of the gRFCs; durations are seconds."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from orbit_lite.errors import Status
from orbit_lite.rpc.client.retry import Retry
from orbit_lite.rpc.rpc_config import RetryConfig

__all__ = ["Balancing", "Criterion", "Hedging", "MethodRules", "Outliers", "Retry", "ServiceConfig", "Weighting"]


class Weighting(NamedTuple):
    """How load reports become weights (gRFC A58). stream_period: None = reports come in trailers."""

    blackout: float = 10.0
    expiration: float = 180.0
    update_period: float = 1.0
    error_penalty: float = 1.0
    stream_period: float | None = None


class Criterion(NamedTuple):
    """One test for outliers. threshold: thousandths of a standard deviation, or percent. enforcement: percent."""

    threshold: int
    request_volume: int
    minimum_hosts: int = 5
    enforcement: int = 100


SUCCESS_RATE = Criterion(1900, 100)
FAILURE_PERCENTAGE = Criterion(85, 50)


class Outliers(NamedTuple):
    """Outlier detection (gRFC A50). counts_all_errors: as in gRPC; False = only those that count for a breaker."""

    interval: float = 10.0
    base_ejection_time: float = 30.0
    max_ejection_time: float = 300.0
    max_ejection_percent: int = 10
    success_rate: Criterion | None = SUCCESS_RATE
    failure_percentage: Criterion | None = FAILURE_PERCENTAGE
    counts_all_errors: bool = False


class Balancing(NamedTuple):
    """A policy with its parameters. shuffle: for pick_first. choices: for least_request."""

    policy: str
    shuffle: bool = False
    choices: int = 2
    weighting: Weighting = Weighting()
    outliers: Outliers = Outliers()


class Hedging(NamedTuple):
    """A hedgingPolicy (gRFC A6). codes: the statuses that do not end the other attempts."""

    attempts: int
    delay: float
    codes: frozenset[Status]

    @classmethod
    def of(cls, config: RetryConfig) -> Hedging | None:
        """Return the policy for idempotent methods that have none in a service config."""
        # One hedge at most: when all endpoints are slow, each further one adds the whole load again.
        return None if config.hedging_delay is None else cls(2, config.hedging_delay, config.retryable_codes)


class MethodRules(NamedTuple):
    """A methodConfig."""

    timeout: float | None = None
    wait_for_ready: bool = False
    max_request_bytes: int | None = None
    max_reply_bytes: int | None = None
    retry: Retry | None = None
    hedging: Hedging | None = None


_NO_RULES = MethodRules()


class ServiceConfig(NamedTuple):
    """A whole service config.

    methods: by `/service/method`, `/service/`, or "" for all others. throttling: most tokens, and those that a success
    returns. health_service: the name to watch; None = no health checks.
    """

    balancing: Balancing | None = None
    methods: Mapping[str, MethodRules] = MappingProxyType({})
    throttling: tuple[float, float] | None = None
    health_service: str | None = None

    def of_method(self, path: str) -> MethodRules:
        """Return the most specific rules for a method."""
        methods = self.methods
        if not methods:
            return _NO_RULES
        return methods.get(path) or methods.get(path[: path.rfind("/") + 1]) or methods.get("", _NO_RULES)
