"""Which failed calls of actors are retried, by whom, and when."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import errors
from orbit_lite._base.backoff import FAILOVER, Backoff
from orbit_lite.errors import Executed, Status
from orbit_lite.model import Attempt
from orbit_lite.model.records import ANSWERS_KEPT
from orbit_lite.model.retries import GIVEN_UP, SCHEDULED_ATTEMPTS, Caller, Retries, scheduled_pause

REFUSED = errors.ConnectError("refused")
LOST = errors.ConnectionLost("lost", executed=Executed.MAYBE)
#: In the table: until the deadline.
ALWAYS = 50

# The retries of a call that always fails with this error, if its actor is durable or not.
TABLE = [
    # error, client, node (durable), node (not durable), transaction
    (REFUSED, ALWAYS, ALWAYS, 6, 1),
    (errors.DrainingError("drains"), ALWAYS, ALWAYS, 6, 1),
    (errors.LeaseExpired("no lease"), ALWAYS, ALWAYS, 6, 1),
    (errors.CommitRefused("refused"), ALWAYS, ALWAYS, 6, 1),
    (errors.AddressableNotFound("A:a", retryable=True), ALWAYS, ALWAYS, 6, 1),
    (errors.TimeoutError("no home yet", executed=Executed.NO), ALWAYS, ALWAYS, 6, 1),
    (errors.StorageError("disk full", executed=Executed.NO, retryable=True), 0, ALWAYS, ALWAYS, 1),
    (errors.LoadShed("shed"), ALWAYS, ALWAYS, ALWAYS, 0),
    (errors.OverloadedError("mailbox full"), 0, 0, 0, 0),
    (errors.DeadlockError("cycle"), ALWAYS, 0, 0, 0),
    (errors.TransactionAborted("wounded", retryable=True), ALWAYS, ALWAYS, 6, 0),
    (LOST, ALWAYS, ALWAYS, 0, 0),
    (errors.TimeoutError("no answer"), ALWAYS, ALWAYS, 0, 0),
    (errors.AddressableNotFound("A:a"), 0, 0, 0, 0),
    (errors.InvocationFailed("it raised"), 0, 0, 0, 0),
    (errors.AuthenticationError("forbidden"), 0, 0, 0, 0),
]


def pauses(retries, error):
    """Return the pauses of a call that always fails, while the clock stands still."""
    found = []
    while len(found) < ALWAYS and (pause := retries.after(error, 0.0, 1.0)) is not None:
        found.append(pause)
    return found


@pytest.mark.parametrize("row", TABLE, ids=lambda row: f"{type(row[0]).__name__}: {row[0].message}")
def test_each_caller_retries_an_error_as_the_table_says(row):
    error, *expected = row
    callers = [
        Retries(Caller.CLIENT, FAILOVER, 30.0, Attempt.IF_DURABLE),
        Retries(Caller.NODE, FAILOVER, 30.0, Attempt.IF_DURABLE, is_durable=True),
        Retries(Caller.NODE, FAILOVER, 30.0),
        Retries(Caller.TRANSACTION, FAILOVER, 30.0),
    ]
    assert [len(pauses(retries, error)) for retries in callers] == expected


@pytest.mark.parametrize(
    ("caller", "error", "first"),
    [
        (Caller.NODE, REFUSED, [1.0, 2.0, 4.0]),
        (Caller.CLIENT, errors.DrainingError("drains"), [1.0, 2.0, 4.0]),
        (Caller.CLIENT, errors.LoadShed("shed"), [1.0, 2.0, 4.0]),
        (Caller.CLIENT, REFUSED, [1.0, 1.12, 1.12**2]),
        (Caller.TRANSACTION, REFUSED, [0.05]),
    ],
)
def test_pauses_grow_slowly_only_while_a_clients_node_is_away(caller, error, first):
    retries = Retries(caller, Backoff(1.0, growth=2.0, high=1.0), 1000.0)
    assert pauses(retries, error)[:3] == pytest.approx(first)


def test_a_retry_policy_limits_the_attempts_and_the_statuses():
    backoff = Backoff(1.0, growth=2.0, high=1.0)
    assert pauses(Retries(Caller.CLIENT, backoff, 30.0, policy=(3, {REFUSED.code})), REFUSED) == [1.0, 2.0]
    assert pauses(Retries(Caller.CLIENT, backoff, 30.0, policy=(3, {Status.ABORTED})), REFUSED) == []


def test_without_a_backoff_only_a_call_that_did_not_run_may_go_to_another_node():
    retries = Retries(Caller.CLIENT, None, 30.0, Attempt.AGAIN)
    assert (retries.allow(REFUSED, 0.0), retries.pause(REFUSED, 0.0, 0.5)) == (True, None)
    assert not retries.allow(LOST, 0.0)


def test_a_call_that_may_have_run_is_retried_only_while_its_answer_is_kept():
    retries = Retries(Caller.NODE, FAILOVER, 86_400.0, Attempt.IF_DURABLE)
    assert retries.allow(LOST, 100.0)
    assert retries.allow(REFUSED, 99.0 + ANSWERS_KEPT / 2)
    assert not retries.allow(REFUSED, 100.0 + ANSWERS_KEPT / 2)


@given(
    st.sampled_from(Caller),
    st.sampled_from([None, Attempt.AGAIN, Attempt.IF_DURABLE]),
    st.lists(st.tuples(st.sampled_from([row[0] for row in TABLE]), st.floats(0.0, 1.0)), min_size=1),
)
def test_no_retry_passes_the_deadline_and_no_error_hides_an_attempt_that_may_have_run(caller, repeat, failures):
    retries, now, may_have_run = Retries(caller, FAILOVER, 1.0, repeat), 0.0, False
    for error, draw in failures:
        may_have_run |= error.executed is not Executed.NO
        pause = retries.after(error, now, draw)
        assert (retries.final(error).executed is not Executed.NO) == may_have_run
        if pause is None:
            break
        now += pause
        assert now < 1.0
        assert repeat is not None or not may_have_run


def test_a_scheduled_call_is_parked_at_the_end_of_each_round_or_if_it_ends_nodes():
    failed = errors.InvocationFailed("it raised")
    parked = [attempts for attempts in range(1, 45) if scheduled_pause(failed, attempts, 0.5) is None]
    assert parked == [SCHEDULED_ATTEMPTS, 2 * SCHEDULED_ATTEMPTS]
    assert [scheduled_pause(failed, attempts, 0.5) for attempts in (1, 2, 19, 21)] == [1.0, 2.0, 3600.0, 1.0]
    assert scheduled_pause(errors.InvocationFailed(f"it ends nodes, so {GIVEN_UP}"), 1, 0.5) is None
