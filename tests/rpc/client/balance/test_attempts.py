"""When a balanced call gets another attempt (gRFC A6)."""

from __future__ import annotations

from math import inf

import pytest

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import ConnectionLost, LoadShed, OrbitError, Status
from orbit_lite.rpc import NotFound, RetryBudget, RetryConfig, RetryPolicy, TransportConfig, Unavailable
from orbit_lite.rpc.client.balance.attempts import Hedges
from orbit_lite.rpc.client.balance.rules import Hedging
from orbit_lite.rpc.client.retry import Retries, Retry

CODES = frozenset({Status.UNAVAILABLE})
RULE = Retry(5, Backoff(1.0, 3.0, 2.0), CODES)
DOWN = Unavailable("down")


def budget(tokens: float) -> RetryBudget:
    made = RetryBudget(RetryConfig(), (100, 0.1))
    made.tokens = tokens
    return made


def pushback(text: str) -> OrbitError:
    return Unavailable("down", metadata={"grpc-retry-pushback-ms": text})


@pytest.mark.parametrize(
    ("rule", "tokens", "errors", "delays"),
    [
        (RULE, 100, [DOWN] * 5, [1, 2, 3, 3, None]),
        (RULE, 100, [DOWN, pushback("7000"), DOWN, pushback("-1")], [1, 7, 1, None]),
        (RULE, 100, [pushback("60000")], [None]),  # beyond the deadline
        (RULE._replace(codes={Status.NOT_FOUND}), 100, [NotFound("not yet")], [1]),
        (RULE, 52, [DOWN] * 2, [1, None]),
        (RULE, 0, [ConnectionLost("killed")] * 5, [0, 0, 0, 0, None]),
        (None, 100, [ConnectionLost("killed")], [None]),
        (None, 0, [LoadShed("busy")] * 4, [0, 0, 0, None]),
    ],
)
def test_retries_wait_and_need_tokens_and_failovers_do_neither(
    rule: Retry | None, tokens: int, errors: list[OrbitError], delays: list[float | None]
) -> None:
    retries = Retries(RetryPolicy(TransportConfig(), RetryConfig()), rule, budget(tokens), idempotent=False)
    assert [retries.delay(one, remaining=30, has_other=True, is_committed=False, draw=0.5) for one in errors] == delays


@pytest.mark.parametrize(("tokens", "times"), [(100, [0, 2, 4]), (50, [0])])
def test_hedges_follow_each_other_unless_they_are_throttled(tokens: int, times: list[int]) -> None:
    hedges = Hedges(Hedging(3, 2.0, CODES), budget(tokens))
    assert [now for now in range(9) if hedges.begin(now)] == times


@pytest.mark.parametrize(("error", "next_at"), [(DOWN, 1), (pushback("5000"), 6), (pushback("no"), inf)])
def test_a_failure_that_is_not_fatal_moves_the_next_hedge(error: OrbitError, next_at: float) -> None:
    hedges = Hedges(Hedging(3, 2.0, CODES), budget(100))
    hedges.begin(0.0)
    assert hedges.survives(error, 1.0)
    assert hedges.next_at == next_at
    assert not hedges.survives(NotFound("fatal"), 1.0)


def test_response_headers_commit_a_call_even_if_its_connection_is_lost() -> None:
    retries = Retries(RetryPolicy(TransportConfig(), RetryConfig()), RULE, budget(100), idempotent=False)
    assert retries.delay(ConnectionLost("killed"), remaining=30, has_other=True, is_committed=True, draw=0.5) is None
