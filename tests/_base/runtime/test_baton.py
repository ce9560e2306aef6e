"""A thread may act in place of an event loop only while that stands still."""

import asyncio
import threading
import time

import pytest

from orbit_lite._base.runtime.baton import in_place_of, is_borrowing, lend
from tests import needs

pytestmark = needs.fast_paths


@pytest.fixture
def loop():
    loop = asyncio.SelectorEventLoop()
    loop.set_debug(False)
    loop.call_soon(lend, loop)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def test_the_loop_runs_nothing_while_a_thread_is_in_its_place(loop):
    has_run = threading.Event()
    seen = []

    def send(data):
        loop.call_soon_threadsafe(has_run.set)
        seen.append((data, is_borrowing(loop), has_run.wait(0.05)))
        return True

    while not in_place_of(loop, send, b"x"):
        time.sleep(0.001)
    assert seen == [(b"x", True, False)]
    assert has_run.wait(20)
    assert not is_borrowing(loop)


def test_no_thread_takes_the_place_of_a_loop_that_runs(loop):
    barrier = threading.Barrier(2, timeout=20)
    loop.call_soon_threadsafe(lambda: (barrier.wait(), barrier.wait()))
    barrier.wait()
    assert not in_place_of(loop, bool, b"x")
    barrier.wait()
