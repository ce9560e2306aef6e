"""Whether a method's limit has brought more answers. The cut is at time 0, and the timeout is 2 s."""

import pytest

from orbit_lite.rpc.server.limit_trial import LimitTrial


def trial_with(*rates):
    """Return a trial that has seen each of the `rates` of answers for one second."""
    trial = LimitTrial(0, 2)
    for second, rate in enumerate(rates):
        answer(trial, second, rate)
    return trial


def answer(trial, second, rate):
    for number in range(rate):
        trial.count_answer(second + (number + 0.5) / rate)


@pytest.mark.parametrize(
    ("rates", "fails"),
    [
        ((30, 30, 30), True),
        ((25, 25, 30), True),
        ((2, 2, 4), True),  # too few to tell
        ((5, 5, 30), False),
        ((0, 45, 30), False),  # the cut has helped the old calls
        ((25, 0, 30), False),  # the collapse has begun late
    ],
)
def test_a_limit_fails_unless_it_brings_many_more_answers(rates, fails):
    assert trial_with(*rates).fails(3) == fails


def test_a_limit_has_one_and_a_half_timeouts_to_help():
    assert not trial_with(30, 30).fails(2.9)


@pytest.mark.parametrize(("rate", "forbids"), [(30, True), (25, True), (10, False)])
def test_a_failed_limit_returns_only_if_the_answers_collapse_without_it(rate, forbids):
    trial = trial_with(30, 30, 30)
    assert trial.fails(3)
    assert trial.forbids_a_limit(3)
    for second in range(3, 9):
        answer(trial, second, rate)
    assert trial.forbids_a_limit(9) == forbids
