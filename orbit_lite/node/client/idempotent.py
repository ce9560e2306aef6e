"""The methods of actors that a client may run twice: it retries them even if they may have run, and may hedge them.

The user names each as `/Type/method`, like a method of a gRPC service. A rule for a whole service or type does not
count, because it would let methods that change an actor run twice.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from orbit_lite.node.services.actors.peer import INVOKE
from orbit_lite.rpc import RetryConfig
from orbit_lite.rpc.client.balance.attempts import Hedges
from orbit_lite.rpc.client.balance.hedging import hedge
from orbit_lite.rpc.client.balance.rules import Hedging, ServiceConfig
from orbit_lite.rpc.client.retry import RetryBudget, throttling_of

_log = logging.getLogger("orbit_lite.node.client")

T = TypeVar("T")


class Idempotent:
    """A client's rules for the actor methods that may run twice, and so may be retried or hedged.

    These are the methods in `retry.idempotent_methods`, and those to which the service config gives a hedgingPolicy.
    """

    def __init__(self, retry: RetryConfig, config: ServiceConfig | None) -> None:
        config = config or ServiceConfig()
        self._listed = retry.idempotent_methods
        self._budget = RetryBudget(retry, config.throttling or throttling_of(retry))
        self._usual = config.of_method(INVOKE).hedging or Hedging.of(retry)
        hedged = {name: rules.hedging for name, rules in config.methods.items() if rules.hedging is not None}
        self._named = {name: rule for name, rule in hedged.items() if name.rpartition("/")[2] and name != INVOKE}
        if hedged and not self._named and not self._listed:
            _log.warning(
                "OrbitClient hedges only methods of actors that you name. List them in RetryConfig.idempotent_methods, "
                'or give each a hedgingPolicy: {"service": "Account", "method": "balance"}'
            )

    def has(self, path: str) -> bool:
        """Return whether an actor method is configured as safe to run twice. `path` has the form `/Type/method`."""
        return path in self._listed or path in self._named

    def run(
        self, path: str, attempt: Callable[[int], Coroutine[Any, Any, T]], deadline: float, nodes: int
    ) -> Coroutine[Any, Any, T]:
        """Call an idempotent method, with hedging if that is configured for it, and return its result.

        Args:
            path: the method, as `/Type/method`.
            attempt: makes one attempt at the call, given the attempt's number from 0.
            nodes: how many nodes could take the call. It limits the number of attempts.
        """
        rule = self._named.get(path) or self._usual
        if rule is None or nodes < 2:
            return attempt(0)
        hedges = Hedges(rule._replace(attempts=min(rule.attempts, nodes)), self._budget, attempts_retry=True)
        return hedge(hedges, attempt, deadline)
