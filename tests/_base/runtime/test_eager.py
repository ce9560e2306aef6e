"""A task that starts at once is like any other, and on PyPy its end leaves no work for a major collection."""

import asyncio
import contextvars
import gc
import sys
from functools import partial, wraps

import pytest

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.eager import may_start_now, start_now
from orbit_lite._base.runtime.futures import Batched, settle

variable = contextvars.ContextVar("variable")


@pytest.fixture
def loop():
    made = asyncio.new_event_loop()
    yield made
    made.close()


def observe(loop, start, waits, error):
    """Return what a task, and whoever has started it, see of its life."""
    seen, ended = [], loop.create_future()

    def look(task):
        seen.append((type(task), task in asyncio.all_tasks(), task.get_loop() is loop, variable.get()))

    async def work():
        look(asyncio.current_task())
        variable.set("inner")
        for _ in range(waits):
            await asyncio.sleep(0)
            gc.collect()
            look(asyncio.current_task())
        if error is not None:
            raise error

    def begin():
        variable.set("outer")
        task = start(work())
        task.add_done_callback(look)
        task.add_done_callback(ended.set_result)

    loop.call_soon(begin)
    task = loop.run_until_complete(ended)
    return seen, task.cancelled() or repr(task.exception()), task.get_coro().__name__, task.cancel()


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="asyncio starts it")
@pytest.mark.parametrize("error", [None, KeyError, asyncio.CancelledError])
@pytest.mark.parametrize("waits", [0, 1])
def test_it_lives_and_ends_like_a_task_of_the_loop(loop, waits, error):
    assert observe(loop, partial(start_now, loop), waits, error) == observe(loop, loop.create_task, waits, error)


@pytest.mark.parametrize("waits", [0, 1])
def test_an_error_that_escapes_is_reported_once(loop, waits):
    async def work():
        for _ in range(waits):
            await asyncio.sleep(0)
        raise KeyError

    reported = []
    loop.set_exception_handler(lambda _, context: reported.append(type(context["exception"])))
    loop.call_soon(lambda: start_now(loop, work()).add_done_callback(lambda _: loop.stop()))
    loop.run_forever()
    for _ in range(3):  # PyPy finalizes one object of a chain at a time
        gc.collect()
    assert reported == [KeyError]


@pytest.mark.skipif(sys.implementation.name != "pypy", reason="CPython's tasks cannot be patched")
def test_a_patched_constructor_is_left_to_the_loop(loop, monkeypatch):
    original = asyncio.Task.__init__
    assert may_start_now(loop) == FAST
    monkeypatch.setattr(asyncio.Task, "__init__", wraps(original)(lambda task, work: original(task, work, name="x")))
    assert not may_start_now(loop)


@pytest.mark.skipif(sys.implementation.name != "pypy" or not FAST, reason="a fast path for PyPy's collector")
class TestGarbage:
    def survives(self, make):
        """Return the bytes of each dropped object that only a major collection frees.

        The collector counts the whole process. The JIT and other threads only add to that, so the lowest round counts.
        """
        rounds = [self.one_round(make) for _ in range(5)]
        print("bytes for each object:", rounds)
        return min(rounds)

    def one_round(self, make):
        gc.collect()
        gc.disable()  # minor collections go on
        try:
            before = gc._get_stats().total_arena_memory
            for _ in range(30_000):
                make()
            return (gc._get_stats().total_arena_memory - before) / 30_000
        finally:
            gc.enable()

    def test_of_a_task_that_never_waits(self, loop):
        async def work():
            pass

        assert self.survives(lambda: start_now(loop, work())) < 150  # the weak reference gives it an address

    async def test_of_a_commits_future(self):
        assert self.survives(lambda: settle([Batched()], None)) < 20
