"""Pick the endpoint for a call: from the nearest locality that has a usable one, by the policy. Without I/O.

An endpoint gets no calls while it is down or unhealthy, or its breaker is open. One that is at its concurrency limit,
is ejected, or was tried by the call, gets the call only if no other can take it. An endpoint that returns gets a
growing share.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import Generic, TypeVar

from orbit_lite.rpc.client.balance.backend import Backend, Locality
from orbit_lite.rpc.client.balance.policies import Policy, make_policy
from orbit_lite.rpc.client.balance.rules import Balancing

__all__ = ["Balancer"]

B = TypeVar("B", bound=Backend)


class Balancer(Generic[B]):
    """The endpoints of one service. draw: returns random numbers from 0 to below 1."""

    def __init__(self, rules: Balancing, draw: Callable[[], float]) -> None:
        #: Endpoints that were considered and are not ready. The caller dials them and clears the list.
        self.wanted: list[B] = []
        self._draw = draw
        self._policies: dict[Locality, Policy[B]] = {locality: make_policy(rules, draw) for locality in Locality}
        self._in_use: list[Policy[B]] = []

    def update(self, backends: Sequence[B]) -> None:
        """Replace the endpoints."""
        for locality, policy in self._policies.items():
            policy.update([backend for backend in backends if backend.locality is locality])
        self._in_use = [policy for policy in self._policies.values() if policy.backends]

    def pick(self, now: float, tried: Container[B] = ()) -> B | None:
        """Return the endpoint for a call, or None. If it is not ready, wait for that until its `awaited_until`."""

        def share_of(backend: B) -> float:
            if not backend.is_ready:
                self.wanted.append(backend)
                if now >= backend.awaited_until:
                    return 0.0
            return backend.link.share(now)

        def is_preferred(backend: B) -> bool:
            share = share_of(backend) * backend.ejection.share(now)
            return (share == 1.0 or self._draw() < share) and backend not in tried

        return (
            self._nearest(is_preferred, now)
            or self._nearest(lambda one: share_of(one) * one.ejection.share(now) > 0 and one not in tried, now)
            or self._nearest(lambda one: share_of(one) > 0 and one not in tried, now)
            or self._nearest(lambda one: share_of(one) > 0, now)
        )

    def _nearest(self, is_usable: Callable[[B], bool], now: float) -> B | None:
        for policy in self._in_use:
            if (backend := policy.pick(is_usable, now)) is not None:
                if backend.ejection.is_open:
                    backend.ejection.admit(now)
                return backend
        return None
