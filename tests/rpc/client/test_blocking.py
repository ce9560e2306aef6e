"""Calls from code without an event loop, against a server that has its own in another thread."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import multiprocessing
import os
import signal
import sys
import threading
import time
import traceback
import weakref
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.codec import ServiceStub
from orbit_lite.errors import ConfigurationError, ConnectError, OrbitError
from orbit_lite.rpc import (
    BlockingChannel,
    Cancelled,
    Deadline,
    DeadlineExceeded,
    NotFound,
    current_deadline,
    deadline_scope,
)
from tests import needs
from tests.helpers.waiting import block_until
from tests.rpc.client.blocking_echo import PATIENCE, Echo, EchoStub, echo, port, words

__all__ = ["echo", "port"]  # fixtures


@pytest.fixture
def channel(port: int) -> Iterator[BlockingChannel]:
    with BlockingChannel("127.0.0.1", port) as channel:
        yield channel


# ---------------------------------------------------------------- the four kinds of method


def test_a_unary_call_returns_its_reply(channel: BlockingChannel) -> None:
    assert channel.stub(EchoStub).say(StringValue("hello"), timeout=PATIENCE).value == "hello"


def test_a_typed_call_is_the_same(channel: BlockingChannel) -> None:
    stub = EchoStub(channel)  # type: ignore[arg-type]  # betterproto asks for grpclib's channel
    said: StringValue = channel.call(stub.say, StringValue("hello"), metadata={"said": "!"})
    counted: list[StringValue] = list(channel.call(stub.count, StringValue("2")))
    assert [said.value, *(reply.value for reply in counted)] == ["hello!", "0", "1"]


def test_server_streaming_returns_an_iterator(channel: BlockingChannel) -> None:
    replies = channel.stub(EchoStub).count(StringValue("40"))
    assert [reply.value for reply in replies] == [str(number) for number in range(40)]
    assert list(replies) == []
    assert replies.trailing_metadata is not None


def test_client_streaming_takes_any_iterable_in_the_callers_thread(channel: BlockingChannel) -> None:
    threads = set()

    def requests() -> Iterator[StringValue]:
        for text in map(str, range(40)):
            threads.add(threading.current_thread())
            yield StringValue(text)

    join = channel.stub(EchoStub).join
    assert join(requests()).value == " ".join(map(str, range(40)))
    assert threads == {threading.current_thread()}
    assert join([StringValue("a"), StringValue("b")]).value == "a b"
    assert join([]).value == ""


def test_both_streams_go_on_side_by_side(channel: BlockingChannel) -> None:
    """Each request waits for the reply to the one before."""
    heard = threading.Semaphore(1)

    def requests() -> Iterator[StringValue]:
        for text in ("a", "b", "c"):
            assert heard.acquire(timeout=PATIENCE)
            yield StringValue(text)

    got = []
    for reply in channel.stub(EchoStub).chat(requests(), timeout=PATIENCE):
        got.append(reply.value)
        heard.release()
    assert got == ["A", "B", "C"]


def test_a_stubs_own_timeout_and_metadata_count(channel: BlockingChannel) -> None:
    assert channel.stub(EchoStub, metadata={"said": "!"}).say(StringValue("a")).value == "a!"
    with pytest.raises(DeadlineExceeded):
        channel.stub(EchoStub, timeout=0.02).say(StringValue("wait"))


def test_a_stream_takes_a_mapping_of_any_class_as_its_metadata(channel):
    class Attributes(dict):
        __getattr__ = dict.__getitem__

    assert list(channel.stub(EchoStub).chat(words("a"), metadata=Attributes(key="value")))


def test_a_download_refuses_a_class_in_place_of_its_request(channel):
    with pytest.raises(OrbitError, match="not the class"):
        list(channel.stub(EchoStub).count(StringValue))


def test_a_stub_has_the_methods_of_the_generated_one_and_no_others(channel: BlockingChannel) -> None:
    stub = channel.stub(EchoStub)
    assert {"say", "count", "join", "chat"} <= set(dir(stub))
    with pytest.raises(AttributeError):
        stub.shout  # noqa: B018
    with pytest.raises(AttributeError):
        stub.timeout  # noqa: B018


def test_a_url_names_the_server(port: int) -> None:
    with BlockingChannel.from_url(f"http://127.0.0.1:{port}") as channel:
        assert channel.stub(EchoStub).say(StringValue("a")).value == "a"
        assert channel.endpoint.port == port


# ---------------------------------------------------------------- errors and time


def test_an_error_is_the_same_as_with_asyncio_and_shows_the_callers_line(channel: BlockingChannel) -> None:
    with pytest.raises(NotFound, match="nothing there") as caught:
        channel.stub(EchoStub).say(StringValue("fail"))
    names = [frame.name for frame in traceback.extract_tb(caught.value.__traceback__)]
    assert "test_an_error_is_the_same_as_with_asyncio_and_shows_the_callers_line" in names
    assert caught.value.method == "/test.Echo/Say"


def test_replies_that_came_before_an_error_are_given_and_the_error_stays(channel: BlockingChannel) -> None:
    replies = channel.stub(EchoStub).count(StringValue("2 fail"))
    assert [next(replies).value, next(replies).value] == ["0", "1"]
    for _ in range(2):
        with pytest.raises(NotFound):
            next(replies)


@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only CPython frees things at once")
@pytest.mark.parametrize("method", ["say", "count", "join", "chat"])
def test_a_failed_call_leaves_nothing_to_the_garbage_collector(channel: BlockingChannel, method: str) -> None:
    messages: list[weakref.ref[StringValue]] = []

    def one() -> None:
        message = StringValue("0 fail" if method == "count" else "fail")
        messages.append(weakref.ref(message))
        call = getattr(channel.stub(EchoStub), method)
        with contextlib.suppress(NotFound):
            outcome = call(message if method in {"say", "count"} else [message])
            outcome = list(outcome)
            raise AssertionError(f"the call gave {outcome}")

    gc.collect()
    gc.disable()
    try:
        one()
        deadline = time.monotonic() + 5.0
        while messages[0]() is not None and time.monotonic() < deadline:
            time.sleep(0.001)  # the other thread lets go of it a moment later
        assert messages[0]() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("method", ["say", "count", "join", "chat"])
def test_a_deadline_ends_each_kind_of_call(channel: BlockingChannel, echo: Echo, method: str) -> None:
    request: Any = StringValue("0 wait" if method == "count" else "wait")
    call = getattr(channel.stub(EchoStub), method)
    for timeout in (0.1, 1.0, 5.0):  # on a busy machine, a short deadline may pass before the handler begins
        with pytest.raises(DeadlineExceeded):
            list(call([request] if method in ("join", "chat") else request, timeout=timeout))
        if echo.cancelled.wait(timeout):
            break
    assert echo.cancelled.is_set()


def test_the_callers_deadline_scope_counts(channel: BlockingChannel) -> None:
    with deadline_scope(Deadline.after(0.05)), pytest.raises(DeadlineExceeded):
        channel.stub(EchoStub).say(StringValue("wait"))


def test_a_call_that_fails_does_not_go_on_with_the_requests(channel: BlockingChannel) -> None:
    taken = []

    def requests() -> Iterator[StringValue]:
        while True:
            taken.append(1)
            yield StringValue("fail")

    with pytest.raises(NotFound):
        channel.stub(EchoStub).join(requests(), timeout=PATIENCE)
    assert len(taken) < 10_000


def test_requests_are_made_in_the_callers_context(channel: BlockingChannel) -> None:
    found = []

    def requests() -> Iterator[StringValue]:
        found.append(current_deadline())
        yield StringValue("a")

    with deadline_scope(Deadline.after(PATIENCE)) as deadline:
        list(channel.stub(EchoStub).chat(requests()))
    assert found == [deadline]


def test_requests_end_with_the_call_that_they_are_for(channel: BlockingChannel) -> None:
    def requests() -> Iterator[StringValue]:
        while True:
            yield StringValue("fail")

    with pytest.raises(NotFound):
        list(channel.stub(EchoStub).chat(requests()))
    block_until(lambda: not [thread for thread in threading.enumerate() if thread.name.endswith("requests")])


@pytest.mark.parametrize("before", [(), ("a",)])
def test_an_error_of_the_requests_is_the_calls(channel: BlockingChannel, echo: Echo, before: tuple[str, ...]) -> None:
    def requests() -> Iterator[StringValue]:
        yield from words(*before)
        raise LookupError("no more words")

    with pytest.raises(LookupError, match="no more words"):
        channel.stub(EchoStub).join(requests())
    with pytest.raises(LookupError, match="no more words"):
        list(channel.stub(EchoStub).chat(requests()))
    assert channel.stub(EchoStub).say(StringValue("on")).value == "on"


def test_no_server_is_a_connect_error() -> None:
    with BlockingChannel("127.0.0.1", 1) as channel, pytest.raises(ConnectError):
        channel.stub(EchoStub).say(StringValue("a"))


# ---------------------------------------------------------------- bounds and cancellation


def test_a_slow_reader_slows_the_server_down(channel: BlockingChannel, echo: Echo) -> None:
    replies = channel.stub(EchoStub).count(StringValue("all"))
    next(replies)
    last = -1
    while last != echo.sent:  # until it stands still
        last = echo.sent
        time.sleep(0.1)
    assert last < 20_000  # at 1 kB each: the windows, not the memory
    for _ in range(last):
        next(replies)
    replies.close()


def test_requests_wait_for_a_slow_server(channel: BlockingChannel, echo: Echo) -> None:
    taken: list[int] = []

    def requests() -> Iterator[StringValue]:
        yield StringValue("wait")
        while True:
            taken.append(1)
            yield StringValue("x" * 100_000)

    replies = channel.stub(EchoStub).chat(requests())
    assert echo.waiting.wait(PATIENCE)
    last = -1
    while last != len(taken):
        last = len(taken)
        time.sleep(0.1)
    assert last < 100
    replies.close()


@pytest.mark.parametrize("how", ["close", "with", "drop"])
def test_leaving_the_replies_cancels_the_call(channel: BlockingChannel, echo: Echo, how: str) -> None:
    replies = channel.stub(EchoStub).count(StringValue("all"))
    next(replies)
    if how == "close":
        replies.close()
        assert list(replies) == []
    elif how == "with":
        with replies:
            pass
    else:
        del replies
        gc.collect()
    assert echo.cancelled.wait(PATIENCE)


@needs.signals
@pytest.mark.parametrize("method", ["say", "count", "join"])
def test_ctrl_c_cancels_the_call(channel: BlockingChannel, echo: Echo, method: str) -> None:
    main = threading.get_ident()

    def interrupt() -> None:
        echo.waiting.wait(PATIENCE)
        time.sleep(0.05)  # so that the caller waits; if not yet, it is interrupted a little earlier
        signal.pthread_kill(main, signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    request: Any = StringValue("0 wait" if method == "count" else "wait")
    with pytest.raises(KeyboardInterrupt):
        list(getattr(channel.stub(EchoStub), method)([request] if method == "join" else request))
    thread.join(PATIENCE)
    assert echo.cancelled.wait(PATIENCE)
    assert channel.stub(EchoStub).say(StringValue("on")).value == "on"


# ---------------------------------------------------------------- threads and loops


@pytest.fixture
def loop_threads():
    """A function that returns our threads, but not those of earlier tests: some serve a whole process."""
    earlier = threading.enumerate()
    return lambda: [one for one in threading.enumerate() if one.name.startswith("orbit-lite") and one not in earlier]


def test_one_thread_starts_with_the_first_call_and_ends_with_close(loop_threads, port: int) -> None:
    before = len(loop_threads())
    channel = BlockingChannel("127.0.0.1", port)
    assert len(loop_threads()) == before
    for _ in range(3):
        channel.stub(EchoStub).say(StringValue("a"))
        assert len(loop_threads()) == before + 1
    channel.close()
    channel.close()
    assert len(loop_threads()) == before
    with pytest.raises(ConnectError, match="closed"):
        channel.stub(EchoStub).say(StringValue("a"))


def test_many_threads_share_a_channel(loop_threads, channel: BlockingChannel) -> None:
    got: list[str] = []
    say = channel.stub(EchoStub).say

    def talk(name: str) -> None:
        got.extend(say(StringValue(f"{name} {turn}")).value for turn in range(10))

    threads = [threading.Thread(target=talk, args=(str(number),)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert sorted(got) == sorted(f"{number} {turn}" for number in range(8) for turn in range(10))
    assert len(loop_threads()) == 1


@pytest.mark.parametrize("method", ["say", "count", "join", "chat"])
def test_close_ends_the_calls_of_other_threads(port: int, echo: Echo, method: str) -> None:
    errors: list[OrbitError] = []
    channel = BlockingChannel("127.0.0.1", port)

    def call() -> None:
        request: Any = StringValue("0 wait" if method == "count" else "wait")
        try:
            list(getattr(channel.stub(EchoStub), method)([request] if method in ("join", "chat") else request))
        except OrbitError as error:
            errors.append(error)

    thread = threading.Thread(target=call)
    thread.start()
    assert echo.waiting.wait(PATIENCE)
    channel.close()
    thread.join(PATIENCE)
    assert [isinstance(error, Cancelled) for error in errors] == [True]


async def test_a_coroutine_is_told_to_use_the_other_channel(loop_threads, port: int) -> None:
    channel = BlockingChannel("127.0.0.1", port)
    with pytest.raises(ConfigurationError, match="use Channel"):
        channel.stub(EchoStub).say(StringValue("a"))
    with pytest.raises(ConfigurationError, match="use Channel"), channel:
        pass
    assert loop_threads() == []


async def test_beside_a_running_loop_any_other_thread_may_call(port: int) -> None:
    def talk() -> str:
        with BlockingChannel("127.0.0.1", port) as channel:
            return str(channel.stub(EchoStub).say(StringValue("a")).value)

    assert await asyncio.to_thread(talk) == "a"


def test_awaiting_a_stub_on_a_blocking_channel_is_refused(channel: BlockingChannel) -> None:
    async def main() -> None:
        await EchoStub(channel).say(StringValue("a"))  # type: ignore[arg-type]

    with pytest.raises(ConfigurationError, match=r"BlockingStub, or channel\.stub"):
        asyncio.run(main())


def test_methods_and_requests_that_do_not_fit_are_refused(channel: BlockingChannel, port: int) -> None:
    other = BlockingChannel("127.0.0.1", port)
    with pytest.raises(ConfigurationError, match="made on this channel"):
        channel.call(EchoStub(other).say, StringValue("a"))  # type: ignore[arg-type]

    async def requests() -> AsyncIterator[StringValue]:
        yield StringValue("a")

    with pytest.raises(ConfigurationError, match="plain one"):
        channel.stub(EchoStub).join(requests())


def test_an_open_channel_that_is_dropped_warns_and_ends(loop_threads, port: int) -> None:
    channel = BlockingChannel("127.0.0.1", port)
    channel.stub(EchoStub).say(StringValue("a"))
    with pytest.warns(ResourceWarning, match="was not closed"):  # noqa: PT031  # both are one on PyPy
        del channel
        gc.collect()
    block_until(lambda: not loop_threads())


@needs.fork
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_forked_child_is_told_to_open_its_own(port: int) -> None:
    def child(opened: BlockingChannel, untouched: BlockingChannel) -> None:
        signal.alarm(int(PATIENCE))
        with contextlib.suppress(BaseException):
            with pytest.raises(ConfigurationError, match="before a fork"):
                opened.stub(EchoStub).say(StringValue("a"))
            opened.close()
            with untouched:
                assert untouched.stub(EchoStub).say(StringValue("b")).value == "b"
            os._exit(7)
        os._exit(1)

    untouched = BlockingChannel("127.0.0.1", port)
    with BlockingChannel("127.0.0.1", port) as opened:
        opened.stub(EchoStub).say(StringValue("a"))
        process = multiprocessing.get_context("fork").Process(target=child, args=(opened, untouched))
        process.start()
        process.join(PATIENCE)
        assert process.exitcode == 7
        assert opened.stub(EchoStub).say(StringValue("a")).value == "a"


@pytest.mark.parametrize("method", ["join", "count"])
def test_a_call_can_interrupt_a_stream_at_any_line(port, method):
    """A signal's handler runs between any two steps of the main thread. Here a trace function stands in for it."""
    answers = []

    def interrupt(frame, event, argument):
        if not frame.f_code.co_filename.endswith("handover.py"):
            return None
        if threading.current_thread() is thread:
            answers.append(stub.say(StringValue("alive")).value)
        return interrupt

    def stream():
        sys.settrace(interrupt)
        if method == "join":
            answers.append(stub.join(words(*"abcdefghijkl")).value)
        else:
            answers.append(" ".join(reply.value for reply in stub.count(StringValue("12"))))

    channel = BlockingChannel("127.0.0.1", port)
    stub = channel.stub(EchoStub)
    thread = threading.Thread(target=stream, daemon=True)
    thread.start()
    thread.join(3 * PATIENCE)
    assert not thread.is_alive()
    channel.close()
    assert set(answers[:-1]) == {"alive"}
    assert answers[-1] == " ".join("abcdefghijkl" if method == "join" else map(str, range(12)))


@pytest.mark.slow
def test_an_upload_keeps_no_request_that_it_has_encoded(channel):
    made, kept = [], []

    def large():
        request = StringValue("x" * 600_000)
        made.append(weakref.ref(request))
        return request

    def requests():
        for _ in range(4):
            yield large()
            gc.collect()
            kept.append(made[-1]() is not None)

    channel.stub(EchoStub).join(requests())
    assert kept[1:] == [False] * 3  # the first may come before the call has told its encoder


@pytest.mark.parametrize("method", ["join", "chat"])
def test_a_request_that_cannot_be_encoded_fails_its_upload(channel, method):
    with pytest.raises(OrbitError, match=r"StringValue|EncodeError"):
        list(getattr(channel.stub(EchoStub), method)([*words("a", "b", "c"), 5]))


def test_an_interceptor_that_wraps_the_sending_gets_the_messages_themselves(port):
    @contextlib.asynccontextmanager
    async def shout(call):
        send = call.send_message
        call.send_message = lambda message, **options: send(StringValue(message.value.upper()), **options)
        yield

    with BlockingChannel("127.0.0.1", port, interceptors=[shout]) as channel:
        assert channel.stub(EchoStub).join(words(*"abcd")).value == "A B C D"
        assert channel.call(GeneratedStub(channel).say, StringValue("a")).value == "A"


class GeneratedStub(EchoStub, ServiceStub):
    """As our generator writes it."""


@pytest.mark.parametrize("base", [EchoStub, GeneratedStub])
def test_an_upload_runs_on_the_programs_own_class_of_stub(channel, base):
    derived = []
    used = []

    class Watchful(base):
        def __init_subclass__(cls):
            derived.append(cls)

        async def join(self, requests, **options):
            used.append(type(self))
            return await super().join(requests, **options)

    assert channel.stub(Watchful).join(words("a", "b")).value == "a b"
    assert (used, derived) == ([Watchful], [])


@pytest.mark.parametrize("base", [EchoStub, GeneratedStub])
def test_a_frozen_stub_uploads(channel, base):
    @dataclass(frozen=True, slots=True)
    class Frozen(base):
        channel: object
        timeout: object = None
        deadline: object = None
        metadata: object = None

    assert channel.stub(Frozen).join(words("a", "b")).value == "a b"
