"""After Ctrl-C at any moment, a `BlockingChannel` still works, and the drop-in for grpcio still gets its event loop.

Python handles a signal when a function begins, and after a built-in has returned. A profiler raises KeyboardInterrupt
at each such moment of a call in turn. It spares `Thread.start`, where Python itself would leave a thread behind.
"""

import errno
import itertools
import os
import sys
import threading
from unittest.mock import Mock

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.grpcio import _threads
from orbit_lite.rpc import BlockingChannel, RetryConfig
from tests.helpers.waiting import block_until
from tests.rpc.client.blocking_echo import PATIENCE, EchoStub, echo, port, words  # noqa: F401

pytestmark = [
    # As in any program, the interrupt may hit a finalizer, or drop a coroutine that has not begun.
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.skipif(sys.implementation.name != "cpython", reason="the moments are CPython's"),
]

CALLS = {
    "unary": lambda stub: stub.say(StringValue("a")),
    "download": lambda stub: list(stub.count(StringValue("0"))),
    "upload": lambda stub: stub.join(words("a", "b")),
    "two-way": lambda stub: list(stub.chat(words("a", "b"))),
}


def starts_thread(frame):
    while frame is not None and frame.f_code is not threading.Thread.start.__code__:
        frame = frame.f_back
    return frame is not None


def is_interrupted(moment, work, *arguments):
    """Run `work`, and raise KeyboardInterrupt at its moment with the given number. Return whether it had so many."""
    moments = itertools.count()

    def profile(frame, event, _):
        if event not in ("call", "c_return") or frame.f_code is is_interrupted.__code__ or starts_thread(frame):
            return
        if next(moments) == moment:
            raise KeyboardInterrupt

    try:
        sys.setprofile(profile)
        work(*arguments)
    except KeyboardInterrupt:
        pass
    finally:
        sys.setprofile(None)
    return next(moments) > moment


def assert_works(channel):
    """Call from another thread, which no lock of the interrupted thread lets through."""
    replies = []
    thread = threading.Thread(target=lambda: replies.append(channel.stub(EchoStub).say(StringValue("b"))), daemon=True)
    thread.start()
    thread.join(PATIENCE)
    assert replies == [StringValue("b")]


@pytest.mark.parametrize(
    "options", [{}, pytest.param({"retry": RetryConfig()}, marks=pytest.mark.slow)], ids=["channel", "pool"]
)
@pytest.mark.parametrize("kind", CALLS)
def test_a_channel_works_after_an_interrupt_and_keeps_no_call(port, kind, options):  # noqa: F811
    channel = BlockingChannel("127.0.0.1", port, **options)
    stub = channel.stub(EchoStub)
    CALLS[kind](stub)
    for moment in itertools.count():
        if not is_interrupted(moment, CALLS[kind], stub):
            break
        assert_works(channel)
    assert moment > 50
    block_until(lambda: channel._channel.open_streams == 0)
    channel.close()


@pytest.mark.slow
def test_an_interrupt_of_the_first_call_spares_the_channel(port):  # noqa: F811
    for moment in itertools.count():
        channel = BlockingChannel("127.0.0.1", port)
        was_interrupted = is_interrupted(moment, CALLS["unary"], channel.stub(EchoStub))
        assert_works(channel)
        channel.close()
        if not was_interrupted:
            break
    assert moment > 50


def test_an_interrupted_close_can_be_repeated(port):  # noqa: F811
    for moment in itertools.count():
        channel = BlockingChannel("127.0.0.1", port)
        assert_works(channel)
        was_interrupted = is_interrupted(moment, channel._loop.stop)
        closing = threading.Thread(target=channel.close, daemon=True)
        closing.start()
        closing.join(PATIENCE)
        assert not closing.is_alive()
        if not was_interrupted:
            break
    assert moment > 2


def in_child(work, *arguments):
    """Return the number that `work` returns in a forked child, where the drop-in has no loop yet. 9 if it raises."""
    if (pid := os.fork()) == 0:
        code = 9
        try:
            code = work(*arguments)
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def ask_for_loop():
    """Return whether another thread gets a loop that runs, or else its OSError, or None if it hangs."""
    outcomes = []
    has_ended = threading.Event()

    def ask():
        try:
            _threads.shared_loop().call_soon_threadsafe(lambda: (outcomes.append(True), has_ended.set()))
        except OSError as error:
            outcomes.append(error)
            has_ended.set()

    threading.Thread(target=ask, daemon=True).start()
    return outcomes[0] if has_ended.wait(PATIENCE) else None


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
class TestTheDropInsLoop:
    @pytest.mark.slow
    def test_starts_after_an_interrupt_of_its_start(self):
        def start(moment):
            was_interrupted = is_interrupted(moment, _threads.shared_loop)
            assert ask_for_loop() is True
            return int(was_interrupted)

        moment = 0
        while (code := in_child(start, moment)) == 1:
            moment += 1
        assert code == 0, moment
        assert moment > 5

    def test_starts_after_a_start_that_has_failed(self):
        def start():
            error = OSError(errno.EMFILE, "Too many open files")
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(_threads, "run_loop", Mock(side_effect=error))
                assert ask_for_loop() is error
            assert ask_for_loop() is True
            return 0

        assert in_child(start) == 0
