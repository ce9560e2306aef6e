"""The sentences that releases have saved for failed scheduled calls keep their meaning."""

import pytest

from orbit_lite.actors.scheduled.problems import CallProblem, read_problem, write_problem
from orbit_lite.errors import AddressableNotFound, InvocationFailed, TimeoutError


@pytest.mark.parametrize(
    ("error", "has_no_host", "meaning", "needs_deploy", "is_unanswered"),
    [
        (AddressableNotFound("Order:a"), True, CallProblem.NO_HOST, True, True),
        (AddressableNotFound("Order:a"), False, CallProblem.OTHER, False, True),
        (TimeoutError("pay ran out of time"), False, CallProblem.OTHER, False, True),
    ],
)
def test_a_saved_error_is_read_as_its_kind(error, has_no_host, meaning, needs_deploy, is_unanswered):
    problem = read_problem(write_problem(error, has_no_host=has_no_host))
    assert (problem, problem.needs_deploy, problem.is_unanswered) == (meaning, needs_deploy, is_unanswered)


def test_the_released_phrase_for_a_missing_class_stays():
    assert read_problem("no node hosts Addressable not found: Order:a") is CallProblem.NO_HOST


def test_the_description_of_a_failed_method_needs_a_deploy():
    problem = read_problem(InvocationFailed.of("pay", "Order", "KeyError").description)
    assert (problem, problem.needs_deploy, problem.is_unanswered) == (CallProblem.FAILED, True, False)


def test_a_call_that_has_not_failed_has_no_problem():
    problem = read_problem("")
    assert (problem, problem.needs_deploy, problem.is_unanswered) == (CallProblem.NONE, False, False)
