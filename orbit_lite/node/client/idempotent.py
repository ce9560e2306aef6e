"""The methods of actors that a client may run twice: it retries them after any failure, and may hedge them.

The user names each as `/Type/method`, like a method of a gRPC service. A rule for all of `orbit.lite.Actors` does not
count, because it would make every actor run calls twice.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from orbit_lite.rpc import RetryConfig
from orbit_lite.rpc.client.balance.attempts import Hedges
from orbit_lite.rpc.client.balance.hedging import hedge
from orbit_lite.rpc.client.balance.rules import Hedging, ServiceConfig
from orbit_lite.rpc.client.retry import RetryBudget
from orbit_lite.services.actors.peer import INVOKE

__all__ = ["Idempotent"]

_log = logging.getLogger("orbit_lite.node.client")

T = TypeVar("T")


class Idempotent:
    """The methods in `retry.idempotent_methods`, and those to which the service config gives a hedgingPolicy."""

    def __init__(self, retry: RetryConfig, config: ServiceConfig | None) -> None:
        config = config or ServiceConfig()
        self._listed = retry.idempotent_methods
        self._config = config._replace(methods={name: rules for name, rules in config.methods.items() if name})
        for_all = config.of_method(INVOKE).hedging
        self._usual = for_all or Hedging.of(retry)
        self._budget = RetryBudget(retry, config.throttling)
        if for_all is not None and not self._listed:
            _log.warning(
                "the hedgingPolicy for all actor calls applies only to RetryConfig.idempotent_methods, and there are "
                'none. List them, or name the actor type in the service config: {"service": "Account", "method": "get"}'
            )

    def has(self, path: str) -> bool:
        """Return whether the method `/Type/method` may run twice."""
        return path in self._listed or self._config.of_method(path).hedging is not None

    def run(
        self, path: str, attempt: Callable[[int], Coroutine[Any, Any, T]], deadline: float
    ) -> Coroutine[Any, Any, T]:
        """Return the result of such a method: of `attempt(0)`, or of a later attempt if the method is hedged."""
        rule = self._config.of_method(path).hedging or self._usual
        return attempt(0) if rule is None else hedge(Hedges(rule, self._budget), attempt, deadline)
