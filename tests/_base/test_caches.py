"""The library's caches behave as those of `functools`, and a forked child never waits for one."""

import dataclasses
import functools
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite._base import caches
from orbit_lite.codec import compile as compiling
from orbit_lite.codec import decode, encode
from tests import needs

pytestmark = [pytest.mark.pypy, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]

VALUES = st.sampled_from([1, True, 2, "a", ("a",), None])
CALLS = st.tuples(st.lists(VALUES, max_size=2), st.dictionaries(st.just("a"), VALUES))


@given(calls=st.lists(CALLS | st.just("clear"), min_size=20), size=st.integers(1, 4))
def test_the_cache_without_a_lock_keeps_what_that_of_functools_keeps(calls, size):
    def history(lru_cache):
        counter = iter(range(len(calls)))
        function = lru_cache(size)(lambda *args, **kwargs: next(counter))
        for call in calls:
            yield function.cache_clear() if call == "clear" else function(*call[0], **call[1])
            yield function.cache_info().currsize

    assert list(history(caches._lru_cache)) == list(history(functools.lru_cache))


def test_a_cached_method_and_a_cached_property_are_computed_once():
    class Owner:
        @caches._lru_cache
        def method(self):
            return object()

        @caches._CachedProperty
        def value(self):
            return object()

    owner = Owner()
    assert owner.method() is owner.method() is not Owner().method()
    assert owner.value is owner.value is not Owner().value


def test_threads_that_both_compute_a_property_get_one_value():
    both_compute = threading.Barrier(2)

    class Owner:
        @caches._CachedProperty
        def value(self):
            both_compute.wait()
            return object()

    owner = Owner()
    with ThreadPoolExecutor(2) as threads:
        first, second = threads.map(lambda _: owner.value, range(2))
    assert first is second is owner.value


class Pause:
    """Stops a thread in the middle of its work, so that the test can fork there."""

    def __init__(self):
        self._reached = threading.Event()
        self._released = threading.Event()
        self._thread = None

    def here(self):
        if threading.current_thread() is self._thread:
            self._reached.set()
            self._released.wait()

    def status_of_child(self, in_thread, in_child):
        self._thread = threading.Thread(target=in_thread)
        self._thread.start()
        self._reached.wait()
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(30)  # ends a child that hangs
                in_child()
                status = 0
            finally:
                os._exit(status)
        self._released.set()
        self._thread.join()
        return os.waitpid(pid, 0)[1]


@needs.fork
def test_a_child_uses_a_cache_in_which_a_thread_was_looking_up_a_key():
    pause = Pause()

    class Key:
        def __hash__(self):
            return 0

        def __eq__(self, other):
            pause.here()
            return True

    function = caches.lru_cache(8)(lambda key: 1)
    function(Key())
    assert pause.status_of_child(lambda: function(Key()), lambda: function(Key())) == 0


@needs.fork
@pytest.mark.parametrize("use", [lambda cls: encode(cls(1)), lambda cls: decode(cls, b"")], ids=["encode", "decode"])
def test_a_child_uses_messages_although_a_thread_was_first_using_a_class(monkeypatch, use):
    pause = Pause()
    compiled = compiling._compiled

    def compile_after_pause(*arguments):
        pause.here()
        return compiled(*arguments)

    def new_class():
        fields = [("number", int, betterproto.int32_field(1))]
        cls = dataclasses.make_dataclass("Note", fields, bases=(betterproto.Message,), eq=False, repr=False)
        cls.__module__ = __name__
        return cls

    monkeypatch.setattr(compiling, "_compiled", compile_after_pause)
    assert pause.status_of_child(lambda: use(new_class()), lambda: use(new_class())) == 0


def test_a_memo_asks_once_and_stays_within_its_limit():
    asked = []
    memo = caches.Memo(lambda key: asked.append(key) or -key, 3)
    assert [memo[key] for key in (1, 2, 1, 3, 2)] == [-1, -2, -1, -3, -2]
    assert asked == [1, 2, 3]
    for key in range(10):
        assert memo[key] == -key
        assert len(memo) <= 3
