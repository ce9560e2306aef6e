"""Seeded scenes of a method behind a `MethodLimit`, for virtual time. No network takes part."""

import asyncio
from collections import Counter
from random import Random

from orbit_lite.rpc.server.method_limit import QUICK, MethodLimit
from orbit_lite.rpc.server.wakes import Wakes


class Scene:
    """Calls of handlers, which share one limit. Times are seconds since the scene's start."""

    def __init__(self, seed):
        self.dice = Random(seed)
        self.limit = MethodLimit()
        self.ends = []
        self._wakes = Wakes()
        self._late_at = {}
        self._loop = asyncio.get_running_loop()
        self._start = self._loop.time()

    @property
    def now(self):
        return self._loop.time() - self._start

    def at(self, seconds, action):
        self._loop.call_at(self._start + seconds, action)

    def outcomes(self, since=0, until=float("inf")):
        return Counter(outcome for at, outcome in self.ends if since <= at < until)

    async def call(self, handler, timeout, leaves_after=None):
        limit, started = self.limit, self.now
        if limit.running >= limit.most and limit.refuses(timeout, started):
            self.ends.append((started, "shed"))
            return "shed"
        crowd, outcome = limit.begin(), "expired"
        task = asyncio.current_task()
        self._late_at[task] = started + QUICK * timeout

        def expire():
            if self._wakes.has_had_turn(task):
                limit.note_wasted_turn()
            deadline.reschedule(0)

        timer = self._loop.call_later(leaves_after or timeout, expire)
        try:
            async with asyncio.timeout(None) as deadline:
                await handler()
            outcome = "answered"
        except TimeoutError:
            pass
        finally:
            timer.cancel()
            del self._late_at[task]
            limit.end(crowd, started, timeout, self.now, outcome == "answered")
            if (now := self.now) >= self._wakes.due_at:
                late = [one for one, at in self._late_at.items() if at <= now] if limit.late else []
                self._wakes.look(late, timeout if late else 0, now)
            self.ends.append((self.now, outcome))
        return outcome

    async def arrive(self, rate, begin, end, make):
        """Start `rate` calls a second, at random moments."""
        async with asyncio.TaskGroup() as calls:
            for when in sorted(self.dice.uniform(begin, end) for _ in range(round(rate * (end - begin)))):
                await asyncio.sleep(when - self.now)
                calls.create_task(make())

    async def poll(self, clients, begin, end, handler):
        """Let each client make one call after the other, with a timeout of 2 s."""

        async def client():
            await asyncio.sleep(begin + 2 * self.dice.random())
            while self.now < end:
                await self.call(handler, 2)
                await asyncio.sleep(0.001)

        await asyncio.gather(*(client() for _ in range(clients)))


class Database:
    """A pool of ten connections. A query takes about `seconds`, once the database is up."""

    def __init__(self, scene, seconds):
        self.seconds = seconds
        self.is_up = asyncio.Event()
        self.is_up.set()
        self._scene = scene
        self._pool = asyncio.Semaphore(10)

    def hang(self, begin, end):
        self._scene.at(begin, self.is_up.clear)
        self._scene.at(end, self.is_up.set)

    async def query(self):
        async with self._pool:
            await self.is_up.wait()
            await asyncio.sleep(self.seconds * self._scene.dice.uniform(0.9, 1.1))


# ---------------------------------------------------------------- overloads of a pool that gives CAPACITY

CAPACITY = 10 / 0.75


async def overload(scene, load, until=60, *, hits=0.0, hang=None):
    """Offer half of the capacity for 3 s, and then `load` times the capacity. A cache answers the part `hits`."""
    database = Database(scene, 0.75)
    if hang:
        database.hang(*hang)

    def one():
        return scene.call(database.query if scene.dice.random() >= hits else lambda: asyncio.sleep(0.002), 5)

    await asyncio.gather(
        scene.arrive(CAPACITY / 2, 0, 3, one), scene.arrive(load * CAPACITY / (1 - hits), 3, until, one)
    )
    return database


# ---------------------------------------------------------------- healthy systems


async def growing(scene, one):
    """Start 5 calls a second, and later ten times as many."""
    await asyncio.gather(scene.arrive(5, 0, 20, one), scene.arrive(45, 8, 20, one))


async def callers_that_leave_late(scene):
    def work():
        return asyncio.sleep(1.1 * scene.dice.lognormvariate(0, 0.4))

    await growing(scene, lambda: scene.call(work, 2, leaves_after=scene.dice.uniform(1, 1.5)))


async def very_different_timeouts(scene):
    def one():
        timeout = 30 if scene.now < 5 else scene.dice.choices([0.3, 1.5, 30], [55, 35, 10])[0]
        return scene.call(lambda: asyncio.sleep(scene.dice.uniform(0.9, 1.1)), timeout)

    await growing(scene, one)


async def hedged_calls(scene):
    def work():
        return asyncio.sleep(0.7 * scene.dice.lognormvariate(0, 0.8))

    async def one():
        calls = [asyncio.create_task(scene.call(work, 2))]
        await asyncio.wait(calls, timeout=0.7)
        if not calls[0].done():
            calls.append(asyncio.create_task(scene.call(work, 1.3)))
            await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        for call in calls:
            call.cancel()

    await growing(scene, one)


async def a_slow_tenant(scene):
    def slow():
        return asyncio.sleep(2.5 * scene.dice.lognormvariate(0, 0.3))

    await asyncio.gather(
        scene.arrive(10, 0, 20, lambda: scene.call(lambda: asyncio.sleep(0.05), 2)),
        scene.arrive(40, 4, 18, lambda: scene.call(slow, 2)),
    )


async def a_dependency_that_slows_down(scene):
    def work():
        return asyncio.sleep(min(scene.now / 4, 2.2) * scene.dice.uniform(0.8, 1.2))

    await scene.arrive(30, 0, 16, lambda: scene.call(work, 2))


async def a_hang_of_the_database(scene):
    database = Database(scene, 0.2)
    database.hang(4, 14)
    await scene.arrive(35, 0, 24, lambda: scene.call(database.query, 2))


async def a_batch_that_fits_its_timeout(scene):
    database = Database(scene, 0.5)

    def one():
        return scene.call(database.query, 30)

    await asyncio.gather(scene.arrive(2, 0, 25, one), scene.arrive(500, 5, 6, one))


async def long_polls_without_news(scene):
    await scene.poll(50, 0, 14, lambda: asyncio.sleep(60))


async def long_polls_that_one_event_wakes(scene):
    news = asyncio.Event()

    def publish():
        news.set()
        news.clear()

    for when in (3, 3.5, 5, 6.7, 8.2, 10, 15.5, 17, 22.9, 28.8):
        scene.at(when, publish)
    await asyncio.gather(scene.poll(20, 0, 34, news.wait), scene.poll(80, 6, 34, news.wait))


def long_polls_that_grow(events):
    """Return a scene in which news become as rare as `events` a second, and many clients join."""

    async def play(scene):
        def wait():
            return asyncio.sleep(scene.dice.expovariate(3 if scene.now < 8 else events))

        await asyncio.gather(scene.poll(10, 0, 40, wait), scene.poll(90, 8, 40, wait))

    play.__name__ = f"long_polls_that_grow_with_{events}_events"
    return play


class QueueThatWakesAll:
    """Each job wakes all who wait. The first takes it, and the others wait again."""

    def __init__(self):
        self._jobs = []
        self._changed = asyncio.Condition()

    async def put(self, job):
        async with self._changed:
            self._jobs.append(job)
            self._changed.notify_all()

    async def get(self):
        async with self._changed:
            await self._changed.wait_for(lambda: self._jobs)
            return self._jobs.pop()


def workers_that_poll(name, seconds, *rates, workers=60, batch=1, kind=asyncio.Queue):
    """Return a scene in which workers poll one queue for jobs that take about `seconds`.

    Jobs come in batches. At first, they keep most workers busy. Then each of the `rates` a second holds for 4 s.
    """

    async def play(scene):
        queue = kind()
        calm = 4 + 2 * seconds

        async def worker():
            while scene.now < calm + 4 * len(rates):
                outcome = await scene.call(queue.get, 2)
                await asyncio.sleep(seconds * scene.dice.uniform(0.5, 1.5) if outcome == "answered" else 0.05)

        async def add_batch():
            for _ in range(batch):
                await queue.put("job")

        async def add_jobs():
            await scene.arrive(0.95 * workers / seconds, 0, calm, lambda: queue.put("job"))
            for step, rate in enumerate(rates):
                await scene.arrive(rate / batch, calm + 4 * step, calm + 4 * step + 4, add_batch)

        await asyncio.gather(add_jobs(), *(worker() for _ in range(workers)))

    play.__name__ = f"workers_whose_{name}"
    return play


HEALTHY = [
    callers_that_leave_late,
    very_different_timeouts,
    hedged_calls,
    a_slow_tenant,
    a_dependency_that_slows_down,
    a_hang_of_the_database,
    a_batch_that_fits_its_timeout,
    long_polls_without_news,
    long_polls_that_one_event_wakes,
    *map(long_polls_that_grow, (0.01, 0.05, 0.35)),
    workers_that_poll("quick_jobs_become_rare", 0.2, 15, 15, 15, 15),
    workers_that_poll("quick_jobs_become_very_rare", 0.2, 5, 5, 5, 5),
    workers_that_poll("slow_jobs_become_rare", 4, 10, 10, 10, 10, workers=120),
    workers_that_poll("slow_jobs_wake_all", 4, 10, 10, 10, 10, workers=120, kind=QueueThatWakesAll),
    workers_that_poll("slow_jobs_dwindle", 4, 20, 14, 8, 4, 0, workers=120),
    workers_that_poll("slow_jobs_come_in_batches", 4, 10, 10, 10, 10, workers=120, batch=4),
]
