"""What a run costs, in counts that do not depend on the machine."""

import asyncio
import gc
import sys
import weakref
from collections import Counter
from datetime import date
from functools import partial
from unittest.mock import patch

import pytest

from orbit_lite import TimeoutError as OrbitTimeout
from orbit_lite import actor, workflow
from orbit_lite._base.fast import FAST
from orbit_lite.actors.calls import serving
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.sqlite.tables import SqliteTables
from orbit_lite.actors.threads.job import StepJobs
from orbit_lite.actors.workflows.replay.replay import running_replay
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


async def add_one(value: int) -> int:
    return value + 1


async def count(me, steps):
    value = 0
    for _ in range(steps):
        value = await me.context.step("add", add_one, value)
    return value


@pytest.fixture
def counts(monkeypatch):
    found = Counter()

    def watch(name, cls, method):
        def counted(*args, **named):
            found[name] += 1
            return usual(*args, **named)

        usual = getattr(cls, method)
        monkeypatch.setattr(cls, method, counted)

    watch("turns", serving, "run_turn")
    watch("entries", Journal, "_decide")
    watch("reads", Journal, "read")
    watch("counted rows", SqliteTables, "count_rows")
    return found


@pytest.mark.skipif(not FAST, reason="each step takes a turn")
@pytest.mark.parametrize("steps", [1, 5, 50])
@virtual_time
async def test_a_run_takes_one_turn_and_an_entry_for_its_start_and_each_step(node, counts, steps):
    await node.run(count, 1)
    counts.clear()
    assert await node.run(count, steps) == steps
    assert counts.pop("counted rows", 0) <= 4  # for the run's own two rows, at its start and its end
    assert counts == {"turns": 1, "entries": 1 + steps}


@pytest.mark.skipif(not FAST, reason="each step takes a turn")
@pytest.mark.parametrize("kinds", ["mmmmm", "mfmfm", "ccccc", "ttttt", "cmtfc", "ftcfm"])
@virtual_time
async def test_five_steps_of_any_kind_take_six_entries(node, counts, kinds):
    async def flow(me):
        add = me.context.actor(node.Account, "a").add
        steps = {"m": (me.note, "a"), "f": (add_one, 1), "c": (add, 1), "t": (me.context.transact, add, 1)}
        for kind in kinds:
            await me.context.step(kind, *steps[kind])

    await node.run(flow)
    counts.clear()
    await node.run(flow)
    assert counts["entries"] == 6


@virtual_time
async def test_the_scheduled_calls_of_quick_runs_cause_no_search_for_due_ones(node):
    await node.run(count, 1)
    with patch.object(SqliteTables, "due", autospec=True, side_effect=SqliteTables.due) as search:
        for _ in range(10):
            await asyncio.sleep(0.1)
            await node.run(count, 1)
    assert search.call_count <= 2


@pytest.mark.parametrize("place", ["method", "call", "transaction"])
@virtual_time
async def test_no_commit_is_spared_by_beginning_a_step_before_its_row_is_durable(node, place):
    async def is_saved(_):
        return commits[0].last is None or commits[0].last.done()

    async def flow(me):
        commits.append(me.context.recorder.commits)
        other = me.context.actor(node.Job, "2")
        step = {"method": [me.call], "call": [other.call], "transaction": [me.context.transact, is_saved]}[place]
        return [await me.context.step(name, *step, node.script(is_saved)) for name in "ab"]

    commits = []
    assert await node.run(flow) == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "gap"), [("step", 0.01), ("sleep", 0), ("wait", 0.01)])
@virtual_time
async def test_a_fan_out_costs_in_proportion(node, kind, gap):
    def part(me, number):
        seconds = 0.5 + gap * number
        if kind == "step":
            return me.context.step("part", asyncio.sleep, seconds)
        return me.context.sleep(seconds) if kind == "sleep" else me.context.wait(str(number), timeout=seconds)

    def count_line(frame, *_):
        if "workflows" not in frame.f_code.co_filename:
            return None
        lines[size] += 1
        return count_line

    async def flow(me):
        await asyncio.gather(*(part(me, number) for number in range(size)))

    lines, tracer = Counter(), sys.gettrace()
    sys.settrace(count_line)
    try:
        for size in (50, 500):  # noqa: B007
            await (await node.start(flow)).result()
    finally:
        sys.settrace(tracer)
    assert lines[500] < 12 * lines[50]


@virtual_time
async def test_the_digest_of_arguments_stays_the_one_that_saved_steps_have(node):
    async def flow(me):
        step = me.context.step("step", partial(max, default=None), [1, "a", {"b": (2.5, None)}, date(2030, 1, 1)])
        step.close()
        return step._request.digest

    assert await node.run(flow) == "7eb4248cfd52"


@virtual_time
async def test_a_call_of_a_workflow_keeps_its_time_limit_while_its_start_waits(node):
    async def flow(me):
        await me.context.sleep("1h")

    clock = asyncio.get_running_loop().time
    await node.run(count, 1)
    began = clock()
    with pytest.raises(OrbitTimeout, match="did not end in 3 s, and goes on"):
        await node.actor(node.Job, "1", timeout=3).flow(node.script(flow))
    assert clock() - began == pytest.approx(3, abs=0.1)


@pytest.mark.skipif(sys.implementation.name != "cpython", reason="it counts no references")
@virtual_time
async def test_a_waiting_run_is_freed_without_the_garbage_collector(node):
    held = []

    async def flow(me):
        held.extend(map(weakref.ref, (me, running_replay("wait"), me.context.recorder.attachment)))
        await me.context.wait("never", timeout="3d")

    gc.disable()
    try:
        await node.start(flow)
        await asyncio.sleep(60)
        assert [reference() for reference in held] == [None] * 3
    finally:
        gc.enable()


@actor("Shelf")
class Shelf:
    async def take(self) -> None: ...


@pytest.mark.slow
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="it counts no references")
@virtual_time
async def test_a_step_that_calls_an_actor_is_freed_without_the_garbage_collector(orbit_node):
    """The garbage of a large backlog would make one collection take a good part of a lease."""

    @actor("Picker")
    class Picker:
        @workflow
        async def pick(self) -> None:
            await self.context.step("take", self.context.actor(Shelf, 1).take)

    of_earlier_tests = {each for each in gc.get_objects() if type(each) is StepJobs}

    def count_steps():
        return sum(type(each) is StepJobs and each not in of_earlier_tests for each in gc.get_objects())

    orbit_node.register(Shelf)
    orbit_node.register(Picker)
    gc.collect()
    gc.disable()
    try:
        for key in range(20):
            await orbit_node.launch(orbit_node.actor(Picker, key).pick)
        await asyncio.sleep(600)
        before = count_steps()
        gc.collect()
        assert before - count_steps() <= 1  # the timer for the first placement of Shelf holds its caller
    finally:
        gc.enable()
