"""Threads that make objects reach checkpoints, and any number of them can pause there."""

import gc
import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from orbit_lite._runtime.checkpoints import Checkpoints

pytestmark = pytest.mark.usefixtures("usual_collector")

DOCUMENT = json.dumps([[]] * 50_000)


@contextmanager
def enabled(after_collection, in_collection):
    checkpoints = Checkpoints(after_collection, in_collection)
    hooks = gc.callbacks[:]
    checkpoints.enable()
    try:
        yield checkpoints
    finally:
        checkpoints.disable()
    assert gc.callbacks == hooks


def parse_until(condition):
    end = time.thread_time() + 3
    while not condition():
        assert time.thread_time() < end
        json.loads(DOCUMENT)


def test_threads_pause_together_although_the_collector_runs_python_code():
    barrier = threading.Barrier(3)
    passed = []

    def pause():
        if not passed:
            passed.append(barrier.wait(30))

    def work(_):
        with checkpoints.in_this_thread():
            parse_until(lambda: passed)
        return sys.getprofile()

    def foreign_hook(phase, info):
        pass

    gc.callbacks.append(foreign_hook)
    try:
        with enabled(pause, lambda: None) as checkpoints, ThreadPoolExecutor(3) as pool:
            assert list(pool.map(work, range(3))) == [None] * 3
    finally:
        gc.callbacks.remove(foreign_hook)
    assert sorted(passed) == [0, 1, 2]


def test_a_thread_keeps_its_own_profile_function():
    calls = []

    def profile(*_):
        pass

    with enabled(lambda: calls.append("after"), lambda: calls.append("in")) as checkpoints:
        sys.setprofile(profile)
        try:
            with checkpoints.in_this_thread():
                parse_until(lambda: calls)
            assert sys.getprofile() is profile
        finally:
            sys.setprofile(None)
    assert set(calls) == {"in"}
