"""The sentences in saved rows keep their meaning: today's, and those that released nodes have written."""

import asyncio

import pytest

from orbit_lite import ActorContext, actor, workflow
from orbit_lite.actors.runs.problems import Problem, is_retrying_step, problem_of_paused
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.values.changes.stamps import UNDECIDED
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop

#: As release 0.3.0 ends the problem.
RELEASED = "if it has, `resume` the run; if not, let the run end under code without that upgrade"


def run_with(problem):
    return RunRow("r", "ship", "0" * 16, "[]", problem=problem)


@pytest.mark.parametrize("advice", [UNDECIDED, RELEASED])
def test_a_pause_for_an_unknown_upgrade_is_recognised(advice):
    problem = f"the result has a Price that may or may not have had the upgrade to_cents: {advice}"
    assert problem_of_paused(run_with(f"the code no longer fits: {problem}. Deploy")) is Problem.UNKNOWN_UPGRADE
    assert problem_of_paused(run_with("the code no longer fits: the code ends instead")) is Problem.OTHER


@virtual_time
async def test_a_wait_for_a_retry_is_recognised():
    @actor("Order")
    class Order:
        context: ActorContext

        @workflow
        async def ship(self) -> None:
            await self.context.step("label", int, "no number", retries=1, backoff="1h")

    async with MemoryNode(actors=[Order]) as node:
        run = await node.launch(node.actor(Order, "1").ship)
        await asyncio.sleep(60)
        status = await run.status()
    assert status == "waiting"
    assert is_retrying_step(run_with(status.problem))
    assert not is_retrying_step(run_with("the child run 'a' of Box:1.pack is paused"))
