"""The limit of a method's running calls, in seeded scenes and virtual time."""

import asyncio
from math import inf

import pytest

from orbit_lite.testing import virtual_time
from tests.rpc.server.limit_scenes import CAPACITY, HEALTHY, Database, Scene, overload

pytestmark = pytest.mark.seeds(2, of=20)


@pytest.mark.parametrize("is_loop_late", [False, True])
@pytest.mark.parametrize("play", HEALTHY, ids=lambda play: play.__name__)
@virtual_time
async def test_a_healthy_system_is_not_shed(play, is_loop_late, seed):
    scene = Scene(seed)
    scene.limit.is_loop_late = is_loop_late
    await play(scene)
    assert len(scene.ends) > 300
    assert scene.outcomes()["shed"] == 0


@pytest.mark.parametrize("load", [1.5, 3, 6])
@virtual_time
async def test_an_overloaded_pool_answers_at_its_capacity(load, seed):
    scene = Scene(seed)
    await overload(scene, load)
    assert scene.outcomes(30, 60)["answered"] > 0.85 * CAPACITY * 30


@virtual_time
async def test_a_slight_overload_loses_little_although_its_limit_comes_and_goes(seed):
    scene = Scene(seed)
    await overload(scene, 1.2, until=150)
    assert scene.outcomes(0, 150)["answered"] > 0.85 * CAPACITY * 150


@virtual_time
async def test_an_overload_that_begins_with_a_hang_gets_its_limit_later(seed):
    scene = Scene(seed)
    await overload(scene, 1.5, until=200, hang=(3, 11))
    assert scene.outcomes(0, 11)["shed"] == 0
    assert scene.outcomes(180, 200)["answered"] > 0.85 * CAPACITY * 20


@virtual_time
async def test_a_pool_that_slows_down_under_a_steady_load_gets_its_limit(seed):
    scene = Scene(seed)
    database = Database(scene, 0.1)
    scene.at(15, lambda: setattr(database, "seconds", 0.75))
    await scene.arrive(2 * CAPACITY, 0, 60, lambda: scene.call(database.query, 5))
    assert scene.outcomes(40, 60)["answered"] > 0.85 * CAPACITY * 20


@virtual_time
async def test_calls_that_overtake_each_other_on_a_late_loop_get_a_limit(seed):
    scene, waiting = Scene(seed), []

    async def three_turns():
        for _ in range(3):
            waiting.append(turn := asyncio.Event())
            try:
                await turn.wait()
            finally:
                waiting.remove(turn)

    async def serve_in_any_order():
        while scene.now < 60:
            await asyncio.sleep(1 / (3 * CAPACITY))
            scene.limit.is_loop_late = len(waiting) > 10
            if waiting:
                scene.dice.choice(waiting).set()

    def one():
        return scene.call(three_turns, 5)

    await asyncio.gather(
        serve_in_any_order(), scene.arrive(CAPACITY / 2, 0, 3, one), scene.arrive(2 * CAPACITY, 3, 60, one)
    )
    assert scene.outcomes(0, 20)["shed"] > 0
    assert scene.outcomes(20, 60)["answered"] > 0.8 * CAPACITY * 40  # in such a queue, some calls always expire


@virtual_time
async def test_the_limit_ends_with_the_overload(seed):
    scene = Scene(seed)
    database = await overload(scene, 3, until=30)
    await scene.arrive(CAPACITY / 2, 35, 50, lambda: scene.call(database.query, 5))
    await asyncio.gather(*(scene.call(database.query, 5) for _ in range(50)))
    assert scene.outcomes(0, 30)["shed"] > 0
    assert list(scene.outcomes(35)) == ["answered"]


@virtual_time
async def test_a_caller_who_can_outwait_the_queue_is_not_shed(seed):
    scene = Scene(seed)
    database = Database(scene, 0.75)
    hasty = asyncio.create_task(scene.arrive(40, 0, 30, lambda: scene.call(database.query, 5)))
    await asyncio.sleep(20)
    outcomes = await asyncio.gather(*(scene.call(database.query, 60) for _ in range(30)))
    await hasty
    assert scene.outcomes(0, 20)["shed"] > 0
    assert set(outcomes) == {"answered"}


async def three_queries(seconds):
    for _ in range(3):
        await asyncio.sleep(seconds / 3)


@virtual_time
async def test_a_limit_that_cannot_help_ends_after_one_and_a_half_timeouts(seed):
    scene = Scene(seed)

    def slower_and_slower():
        return three_queries(min(scene.now / 4, 2.2) * scene.dice.uniform(0.8, 1.2))

    await scene.arrive(30, 0, 40, lambda: scene.call(slower_and_slower, 2))
    refusals = [at for at, outcome in scene.ends if outcome == "shed"]
    assert 0 < refusals[-1] - refusals[0] <= 3
    assert scene.limit.most == inf


async def poll_behind_a_lock(scene, *stretches):
    """Let 30 workers poll for jobs of 1.5 s. Each stretch has the jobs a second, and the time at which it ends."""
    jobs, lock = asyncio.Queue(), asyncio.Lock()

    async def poll():
        async with lock:
            await jobs.get()

    async def worker():
        await asyncio.sleep(scene.dice.uniform(0, 2))
        while scene.now < stretches[-1][1]:
            outcome = await scene.call(poll, 2)
            await asyncio.sleep(scene.dice.uniform(1, 2) if outcome == "answered" else scene.dice.uniform(0, 0.1))

    async def add_jobs():
        for rate, until in stretches:
            while scene.now < until:
                await asyncio.sleep(scene.dice.uniform(0.5, 1.5) / rate)
                jobs.put_nowait("job")

    await asyncio.gather(add_jobs(), *(worker() for _ in range(30)))


@virtual_time
async def test_a_limit_that_brings_quick_answers_but_no_more_ends_and_stays_away_for_the_lull(seed):
    scene = Scene(seed)
    await poll_behind_a_lock(scene, (17, 8), (5, 80))
    refusals = [at for at, outcome in scene.ends if outcome == "shed"]
    assert 0 < refusals[-1] - refusals[0] <= 3


@virtual_time
async def test_an_overload_after_a_failed_limit_gets_a_new_one(seed):
    scene = Scene(seed)
    await poll_behind_a_lock(scene, (17, 8), (5, 80))
    assert scene.outcomes()["shed"] > 0
    database = Database(scene, 0.75)
    await scene.arrive(CAPACITY / 2, 85, 90, lambda: scene.call(database.query, 5))
    await scene.arrive(3 * CAPACITY, 90, 130, lambda: scene.call(database.query, 5))
    assert scene.outcomes(110, 130)["answered"] > 0.85 * CAPACITY * 20


@virtual_time
async def test_calls_that_queue_for_each_of_their_queries_keep_their_limit(seed):
    scene = Scene(seed)
    database = Database(scene, 0.25)

    async def ask_three_times():
        for _ in range(3):
            await database.query()

    def one():
        return scene.call(ask_three_times, 5)

    await asyncio.gather(scene.arrive(CAPACITY / 2, 0, 3, one), scene.arrive(1.5 * CAPACITY, 3, 60, one))
    assert scene.outcomes(30, 60)["answered"] > 0.85 * CAPACITY * 30


@virtual_time
async def test_a_stray_quick_answer_does_not_prolong_a_limit_that_cannot_help(seed):
    scene = Scene(seed)

    def mostly_slow():
        is_quick = scene.now < 10 or scene.dice.random() < 0.05
        return three_queries(0.02 if is_quick else 2.2 * scene.dice.lognormvariate(0, 0.1))

    await scene.arrive(30, 0, 60, lambda: scene.call(mostly_slow, 2))
    refusals = [at for at, outcome in scene.ends if outcome == "shed"]
    assert max(refusals, default=0) - min(refusals, default=0) <= 3


@virtual_time
async def test_a_cut_leaves_room_for_the_rate_that_the_late_answers_have_shown(seed):
    """The overload begins with the first call, so answers were last quick when few calls ran."""
    scene, pool = Scene(seed), asyncio.Semaphore(10)

    async def query():
        await asyncio.sleep(1.5)
        async with pool:
            await asyncio.sleep(0.5)

    await scene.arrive(40, 0, 30, lambda: scene.call(query, 5))
    first = min(at for at, outcome in scene.ends if outcome == "shed")
    assert scene.outcomes(first + 5, first + 10)["answered"] > 0.5 * 20 * 5
