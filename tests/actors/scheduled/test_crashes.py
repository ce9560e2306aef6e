"""Which scheduled calls rest after crashes, and which are parked. tests/cli/node/test_crash_loop.py kills processes."""

import itertools

import pytest

from orbit_lite.errors import ConnectionLost, InvocationFailed
from orbit_lite.model import Attempt, LaterCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.retries import GIVEN_UP, SCHEDULED_ATTEMPTS
from tests.actors.scheduled.world import ALICE, later, world  # noqa: F401

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]


def refusal(reason):
    return InvocationFailed.of("poll", "Account", f"{reason}, so {GIVEN_UP}")


ERRORS = {
    "guilty": refusal("after one attempt was lost, the next has blocked or ended node (default:a)"),
    "unknown": refusal("two attempts were lost, and node (default:a) cannot tell whether the call was the cause"),
    "innocent": refusal("4 attempts were lost with their nodes"),
    "lost": ConnectionLost("the connection was reset"),
    "raised": InvocationFailed.of("poll", "Account", "ValueError"),
}
ERRORS["nested"] = InvocationFailed.of("poll", "Account", ERRORS["guilty"].message)


@pytest.fixture
def fail(world):  # noqa: F811
    async def with_errors(kind, errors):
        """Let a new call fail with each error. Return its pauses in seconds (None if parked), and its attempts."""
        pauses, attempts = [], []

        async def handle(request, **_):
            attempts.append(request.attempt)
            raise ERRORS[errors[len(pauses)]]

        world.handle = handle
        due = world.now + 5_000
        wake = LaterCall("poll", ALICE, WORKFLOW, '["wake","1"]', due)
        await world.commit(wake if kind == "library" else later("poll", due, "1s" if kind == "repeating" else ""))
        while due and len(pauses) < len(errors):
            await world.at(due)
            await world.soon()
            [(_, due, _)] = world.left()
            pauses.append((due - world.now) / 1000 if due else None)
        return pauses, attempts

    return with_errors


@pytest.mark.parametrize("kind", ["once", "repeating"])
async def test_a_users_call_is_parked_exactly_at_the_second_crash_of_which_it_is_not_cleared(fail, kind):
    for errors in itertools.product(["guilty", "unknown", "innocent", "lost"], repeat=3):
        pauses, attempts = await fail(kind, errors)
        suspicions = [index for index, error in enumerate(errors) if error in ("guilty", "unknown")]
        assert [index for index, pause in enumerate(pauses) if pause is None] == suspicions[1:2], errors
        assert set(attempts[1:]) == {Attempt.IF_DURABLE}  # so each further crash gets a verdict


@pytest.mark.parametrize(
    ("kind", "error"), [("library", "guilty"), ("library", "unknown"), ("once", "innocent"), ("repeating", "innocent")]
)
async def test_any_other_call_rests_twice_as_long_each_time_until_its_last_attempt(fail, kind, error):
    pauses, _ = await fail(kind, [error] * SCHEDULED_ATTEMPTS)
    assert pauses[:-1] == pytest.approx([min(30 * 2**n, 3600) for n in range(SCHEDULED_ATTEMPTS - 1)], rel=0.21)
    assert (pauses[-1] is None) == (kind != "repeating")


async def test_an_attempt_that_ends_without_a_crash_clears_a_suspect(fail):
    pauses, _ = await fail("once", ["guilty", "raised", "guilty"])
    assert pauses == pytest.approx([30, 2, 30], rel=0.21)


async def test_a_call_whose_own_call_has_ended_two_nodes_gets_no_further_attempt(fail):
    pauses, _ = await fail("once", ["nested"])
    assert pauses == [None]
