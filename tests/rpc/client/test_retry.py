"""Whether a failed call is tried again, and when."""

from __future__ import annotations

import pickle
from dataclasses import replace
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite._base.backoff import FAILOVER, Backoff
from orbit_lite.errors import (
    ConnectError,
    ConnectionLost,
    DeadlockError,
    Executed,
    OrbitError,
    OverloadedError,
    StateUnknown,
    Status,
    TransactionInDoubt,
)
from orbit_lite.rpc.client.retry import Retries, Retry, RetryBudget, RetryPolicy
from orbit_lite.rpc.rpc_config import RetryConfig, TransportConfig
from orbit_lite.rpc.wire.errors import Internal, ResourceExhausted, Unavailable, rpc_error, told_to_caller
from orbit_lite.rpc.wire.framing import frame_message
from orbit_lite.rpc.wire.metadata import PUSHBACK_METADATA

pytestmark = pytest.mark.quick

NEVER = [
    Status.INVALID_ARGUMENT,
    Status.NOT_FOUND,
    Status.PERMISSION_DENIED,
    Status.UNAUTHENTICATED,
    Status.UNIMPLEMENTED,
    Status.FAILED_PRECONDITION,
    Status.ABORTED,
    Status.INTERNAL,
    Status.DATA_LOSS,
]


def decide(
    error: OrbitError,
    *,
    failures: int = 1,
    remaining: float | None = 30.0,
    idempotent: bool = False,
    budget: RetryBudget | None = None,
    draw: float = 1.0,
    transport: TransportConfig | None = None,
    config: RetryConfig | None = None,
) -> float | None:
    config = config or RetryConfig()
    policy = RetryPolicy(transport or TransportConfig(), config)
    retries = Retries(policy, None, budget or RetryBudget(config), idempotent=idempotent)
    retries._failures = failures - 1
    remaining = inf if remaining is None else remaining
    return retries.delay(error, remaining=remaining, has_other=False, is_committed=False, draw=draw)


# ---------------------------------------------------------------- whether


@pytest.mark.parametrize(
    "error",
    [
        ConnectError("refused"),
        ConnectionLost("gone", executed=Executed.NO),
        Unavailable("REFUSED_STREAM", executed=Executed.NO),
        OverloadedError("queue full"),
    ],
)
def test_a_call_that_certainly_did_not_run_is_retried_whatever_the_method(error: OrbitError) -> None:
    assert decide(error) is not None


@pytest.mark.parametrize("executed", [Executed.MAYBE, Executed.YES])
def test_a_call_that_may_have_run_is_retried_only_if_that_does_no_harm(executed: Executed) -> None:
    error = ConnectionLost("gone", executed=executed)
    assert decide(error) is None
    assert decide(error, idempotent=True) is not None


@pytest.mark.parametrize("status", NEVER)
def test_these_statuses_end_the_call_even_of_idempotent_methods(status: Status) -> None:
    assert decide(rpc_error(status, "no", executed=Executed.NO), idempotent=True) is None


def test_a_status_that_the_configuration_does_not_name_is_not_retried() -> None:
    config = RetryConfig(retryable_codes=frozenset({Status.UNAVAILABLE}))
    exhausted = ResourceExhausted("quota", executed=Executed.NO)
    assert decide(exhausted) is not None
    assert decide(exhausted, config=config) is None
    assert decide(ConnectError("refused"), config=config) is not None  # no status: nothing was answered


FAILURES = [status for status in Status if status is not Status.OK]
FINAL = [Status.INVALID_ARGUMENT, Status.NOT_FOUND, Status.PERMISSION_DENIED, Status.CANCELLED]
ALL_LISTED = RetryConfig(retryable_codes=frozenset(FAILURES), budget_tokens=10)


@pytest.mark.parametrize("executed", Executed)
@pytest.mark.parametrize("status", [status for status in FAILURES if status not in FINAL])
def test_an_added_status_is_retried_only_for_an_idempotent_method(status: Status, executed: Executed) -> None:
    error = rpc_error(status, "no", executed=executed)
    is_usual = status in RetryConfig().retryable_codes
    assert decide(error, config=ALL_LISTED, idempotent=True) is not None
    assert (decide(error, config=ALL_LISTED) is not None) == (is_usual and executed is Executed.NO)


@pytest.mark.parametrize("retryable", [None, True])
@pytest.mark.parametrize("status", FINAL)
def test_four_statuses_cause_no_retry_and_take_no_token_even_if_they_are_listed(status, retryable) -> None:
    error = rpc_error(status, "no", executed=Executed.NO, retryable=retryable)
    budget = RetryBudget(ALL_LISTED)
    assert decide(error, config=ALL_LISTED, idempotent=True, budget=budget) is None
    assert budget.is_full


@pytest.mark.parametrize(
    "raised", [TransactionInDoubt("no"), StateUnknown("no"), DeadlockError("no", retryable=False)], ids=repr
)
def test_an_error_that_says_that_no_retry_helps_ends_the_call_although_its_status_is_listed(raised) -> None:
    error = rpc_error(raised.code, "no", metadata=told_to_caller(raised))
    assert decide(error, config=ALL_LISTED, idempotent=True) is None


def test_a_message_that_is_too_large_here_is_too_large_the_next_time() -> None:
    with pytest.raises(ResourceExhausted) as caught:
        frame_message(b"x" * 11, 10)
    assert caught.value.executed is Executed.NO
    assert decide(caught.value, idempotent=True) is None


# ---------------------------------------------------------------- when


def test_three_retries_are_four_tries() -> None:
    error = ConnectError("refused")
    assert [decide(error, failures=n) is None for n in (1, 2, 3, 4)] == [False, False, False, True]
    assert decide(error, transport=TransportConfig(retry_attempts=0)) is None


def test_delays_double_up_to_the_cap() -> None:
    error, config = ConnectError("refused"), RetryConfig(backoff_max=0.35)
    assert [decide(error, failures=n) for n in (1, 2, 3)] == pytest.approx([0.1, 0.2, 0.4])
    assert [decide(error, failures=n, config=config) for n in (1, 2, 3)] == pytest.approx([0.1, 0.2, 0.35])


@given(draw=st.floats(0, 1), failures=st.integers(1, 3), jitter=st.floats(0, 1))
def test_a_delay_is_drawn_between_nothing_and_its_bound(draw: float, failures: int, jitter: float) -> None:
    bound = 0.1 * 2.0 ** (failures - 1)
    full = decide(ConnectError("refused"), failures=failures, draw=draw, config=RetryConfig(jitter=1.0))
    assert full == pytest.approx(bound * draw)
    part = decide(ConnectError("refused"), failures=failures, draw=draw, config=RetryConfig(jitter=jitter))
    assert part is not None
    assert bound * (1 - jitter) - 1e-12 <= part <= bound + 1e-12


@given(failures=st.integers(1, 10**9), multiplier=st.floats(1, 100), initial=st.floats(0, 3600), cap=st.floats(0, 3600))
def test_no_configuration_overflows(failures: int, multiplier: float, initial: float, cap: float) -> None:
    transport = TransportConfig(retry_backoff_initial=initial, retry_backoff_multiplier=multiplier)
    assert 0.0 <= RetryPolicy(transport, RetryConfig(backoff_max=cap)).backoff.after(failures, 1.0) <= cap


def test_no_retry_whose_delay_would_pass_the_deadline() -> None:
    error = ConnectError("refused")
    assert decide(error, remaining=0.1) is None
    assert decide(error, remaining=0.11) == pytest.approx(0.1)
    assert decide(error, remaining=None) == pytest.approx(0.1)
    assert decide(error, remaining=0.0, draw=0.0) is None


# ---------------------------------------------------------------- what the server says


def pushed(*values: str | bytes) -> OrbitError:
    return Unavailable("busy", executed=Executed.NO, metadata=[(PUSHBACK_METADATA, value) for value in values])


def test_the_server_may_set_the_delay() -> None:
    assert decide(pushed("0")) == 0.0
    assert decide(pushed("1500")) == 1.5
    assert decide(pushed("1500"), remaining=1.5) is None


@pytest.mark.parametrize("value", ["-1", "", "soon", "1.5", "٣", "1_0", " 1", "99999999999", b"10"])
def test_a_pushback_that_is_no_delay_forbids_the_retry(value: str | bytes) -> None:
    assert decide(pushed(value)) is None


def test_two_pushbacks_say_nothing_and_forbid_the_retry() -> None:
    assert decide(pushed("1", "1")) is None


# ---------------------------------------------------------------- the budget (gRFC A6, throttling)


def test_the_budget_ends_retries_when_half_of_it_is_used() -> None:
    budget = RetryBudget(RetryConfig(budget_tokens=10.0))
    made = [decide(ConnectError("refused"), budget=budget) is not None for _ in range(7)]
    assert made == [True, True, True, True, False, False, False]
    assert budget.tokens == 3.0


def test_successes_give_the_budget_back_slowly_and_never_more_than_all_of_it() -> None:
    budget = RetryBudget(RetryConfig(budget_tokens=10.0, budget_ratio=0.5))
    budget.succeeded()
    assert budget.tokens == 10.0
    for _ in range(20):
        budget.failed()
    assert budget.tokens == 0.0
    for _ in range(11):
        assert not budget.allows
        budget.succeeded()
    assert budget.tokens == 5.5
    assert budget.allows


def test_errors_that_are_never_retried_do_not_use_the_budget() -> None:
    budget = RetryBudget(RetryConfig(budget_tokens=10.0))
    decide(ConnectionLost("gone", executed=Executed.MAYBE), budget=budget)
    decide(Internal("broken"), budget=budget, idempotent=True)
    assert budget.tokens == 10.0
    decide(ConnectError("refused"), budget=budget, failures=4)  # no attempts are left, but the server is in trouble
    decide(pushed("-1"), budget=budget)
    assert budget.tokens == 8.0


@pytest.mark.parametrize(
    ("settings", "retries"),
    [
        ({}, 20),
        ({"budget_tokens": 10}, 4),
        ({"budget_ratio": 0.1}, 20),
        ({"budget_tokens": 0, "budget_ratio": 0.1}, 20),
    ],
)
def test_only_budget_tokens_turns_the_budget_on(settings, retries):
    config = replace(pickle.loads(pickle.dumps(RetryConfig(**settings))), backoff_max=1)  # noqa: S301
    budget = RetryBudget(config)
    assert sum(decide(ConnectError("refused"), budget=budget) is not None for _ in range(20)) == retries


def test_without_a_budget_every_retry_is_made() -> None:
    config = RetryConfig(budget_tokens=0.0)
    budget = RetryBudget(config)
    assert all(decide(ConnectError("refused"), budget=budget, config=config) is not None for _ in range(50))


@pytest.mark.parametrize(
    ("transport", "config", "backoff"),
    [
        (TransportConfig(), RetryConfig(), FAILOVER),
        (TransportConfig(retry_attempts=0), RetryConfig(), None),
        (TransportConfig(retry_backoff_initial=0.2), RetryConfig(backoff_max=1, jitter=0), Backoff(0.2, 1, 2, 1, 1)),
        (TransportConfig(retry_backoff_initial=0), RetryConfig(backoff_max=0), Backoff(0.01, 0.01, 2, 0.5, 1)),
    ],
)
def test_actor_calls_back_off_as_the_settings_say_but_never_spin(
    transport: TransportConfig, config: RetryConfig, backoff: Backoff | None
) -> None:
    assert RetryPolicy(transport, config).failover == backoff


# ---------------------------------------------------------------- the limit of an attempt


@pytest.mark.parametrize(("remaining", "limit"), [(0.5, None), (1.05, None), (1.2, 1.0)])
def test_an_attempt_has_a_limit_only_if_there_is_time_for_a_retry(remaining: float, limit: float | None) -> None:
    policy = RetryPolicy(TransportConfig(attempt_timeout=1.0, retry_backoff_initial=0.1), RetryConfig())
    budget = RetryBudget(policy.config)
    assert policy.attempt_limit(failures=0, remaining=remaining, idempotent=True, budget=budget) == limit


@pytest.mark.parametrize(
    ("retries", "remaining", "limit"), [(3, 21.0, 10.0), (3, 4.0, 2.0), (3, 3.0, None), (3, inf, None), (0, 21.0, None)]
)
def test_in_a_pause_an_attempt_shares_the_time_with_its_retry(
    retries: int, remaining: float, limit: float | None
) -> None:
    config = TransportConfig(attempt_timeout=2.0, retry_backoff_initial=1.0, retry_attempts=retries)
    policy = RetryPolicy(config, RetryConfig())
    call = Retries(policy, None, RetryBudget(policy.config), idempotent=True)
    assert call.attempt_limit(remaining, is_paused=True) == limit


@pytest.mark.parametrize(("remaining", "limit"), [(15.0, 10.0), (10.5, None)])
def test_in_a_pause_the_time_that_earlier_attempts_took_shortens_no_attempt(remaining, limit):
    policy = RetryPolicy(TransportConfig(attempt_timeout=2.0, retry_backoff_initial=1.0), RetryConfig())
    call = Retries(policy, None, RetryBudget(policy.config), idempotent=True)
    assert call.attempt_limit(21.0) == 2.0
    assert call.attempt_limit(remaining, is_paused=True) == limit


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [(rpc_error(Status.DEADLINE_EXCEEDED, "late"), True), (ConnectError("later"), True), (Unavailable("no"), False)],
)
def test_only_what_a_limit_can_cause_is_retried_without_budget(error: OrbitError, is_retried: bool) -> None:
    policy = RetryPolicy(TransportConfig(attempt_timeout=1.0), RetryConfig(budget_tokens=1.0))
    retries = Retries(policy, None, RetryBudget(policy.config), idempotent=True)
    assert retries.attempt_limit(10.0) == 1.0
    delay = retries.delay(error, remaining=9.0, has_other=False, is_committed=False, draw=1.0)
    assert (delay is not None) is is_retried


# ---------------------------------------------------------------- a retry that is withheld


@pytest.mark.parametrize("rule", [None, Retry(4, Backoff(0.1), frozenset({Status.UNAVAILABLE}))])
@pytest.mark.parametrize(("tokens", "remaining", "setting"), [(1, 30.0, "budget_tokens"), (0, 0.01, "request_timeout")])
def test_a_withheld_retry_names_its_setting_once(rule, tokens, remaining, setting):
    config = RetryConfig(budget_tokens=tokens)
    retries = Retries(RetryPolicy(TransportConfig(), config), rule, RetryBudget(config), idempotent=True)
    error = Unavailable("try again")
    for _ in range(2):
        assert retries.delay(error, remaining=remaining, has_other=False, is_committed=False, draw=1.0) is None
    (note,) = error.__notes__
    assert setting in note
    assert str(error) == str(Unavailable("try again"))


@pytest.mark.parametrize(("error", "attempts"), [(Internal("a bug"), 3), (Unavailable("try again"), 0)])
def test_an_error_that_no_declaration_would_save_gets_no_note(error, attempts):
    policy = RetryPolicy(TransportConfig(retry_attempts=attempts), RetryConfig())
    retries = Retries(policy, None, RetryBudget(policy.config), idempotent=False)
    assert retries.delay(error, remaining=30.0, has_other=False, is_committed=False, draw=1.0) is None
    assert not hasattr(error, "__notes__")
