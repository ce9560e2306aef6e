"""Calls as their handlers see them, in grpclib's shape."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality
from grpclib.const import Status as GrpclibStatus

from orbit_lite.errors import Executed, SerializationError, Status
from orbit_lite.rpc import (
    Aborted,
    Cancelled,
    Deadline,
    Internal,
    MetadataError,
    NotFound,
    OutOfRange,
    ResourceExhausted,
    RpcError,
    ServerConfig,
    StatusDetail,
    current_call,
    deadline_scope,
)
from orbit_lite.rpc.link.burst import BURST
from orbit_lite.telemetry.metrics import BATCH
from tests import needs
from tests.helpers.echo import PATH, Serve, echo_once
from tests.helpers.waiting import settle, until
from tests.rpc.web.hosting import both_carriers

pytestmark = pytest.mark.quick


@both_carriers
async def test_metadata_is_sent_before_and_after_the_replies(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        await stream.send_initial_metadata(metadata={"before": "1", "before-bin": b"\0"})
        await stream.send_message(StringValue("x"))
        await stream.send_trailing_metadata(metadata=[("after", "1"), ("after", "2")])

    served = await serve(handler)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        await call.recv_initial_metadata()
        assert call.initial_metadata.items() == (("before", "1"), ("before-bin", b"\0"))
        assert await call.recv_message() == StringValue("x")
        await call.recv_trailing_metadata()
    assert call.trailing_metadata.getall("after") == ["1", "2"]


@pytest.mark.parametrize("cardinality", [Cardinality.UNARY_UNARY, Cardinality.UNARY_STREAM])
@pytest.mark.parametrize("outcome", [Status.OK, Status.NOT_FOUND])
@both_carriers
async def test_a_handler_that_has_only_its_request_adds_metadata_by_the_current_call(
    serve: Serve, cardinality: Cardinality, outcome: Status
) -> None:
    """The methods of generated services work this way: they get no stream, and only return or raise."""

    async def handler(stream: Any) -> None:
        await stream.recv_message()
        context = current_call()
        assert context is not None
        with deadline_scope(Deadline.after(5.0)):
            context.add_initial_metadata({"before": "1"})
            context.add_trailing_metadata({"after": "1"})
            context.add_trailing_metadata({"after": "2"})
        if outcome is not Status.OK:
            raise NotFound("nobody", metadata={"own": "1"})
        await stream.send_message(StringValue("x"))

    served = await serve(handler, cardinality)
    for _ in range(2):  # the second one meets header blocks that both ends remember
        async with served.call() as call:
            await call.send_message(StringValue("q"))
            if outcome is Status.OK:
                assert await call.recv_message() == StringValue("x")
                await call.recv_trailing_metadata()
            else:
                with pytest.raises(NotFound):
                    await call.recv_message()
        assert call.initial_metadata.items() == (("before", "1"),)
        own = () if outcome is Status.OK else (("own", "1"),)
        assert call.trailing_metadata.items() == (*own, ("after", "1"), ("after", "2"))


@both_carriers
async def test_metadata_of_one_call_does_not_reach_the_next(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        request = await stream.recv_message()
        if request.value:
            stream.add_initial_metadata({"before": request.value})
            stream.add_trailing_metadata({"after": request.value})
        await stream.send_message(request)

    served = await serve(handler)
    for text in ("a", "", "b", ""):
        async with served.call() as call:
            await call.send_message(StringValue(text))
            await call.recv_message()
        assert call.initial_metadata.get("before", "") == call.trailing_metadata.get("after", "") == text


@both_carriers
async def test_metadata_that_comes_too_late_or_cannot_be_sent_is_refused(serve: Serve) -> None:
    errors: list[str] = []

    async def handler(stream: Any) -> None:
        await stream.send_initial_metadata()
        context = current_call()
        assert context is not None
        await stream.send_message(StringValue("x"))
        for add, metadata in (
            (context.add_trailing_metadata, {"grpc-status": "5"}),
            (context.add_initial_metadata, {"x": "1"}),
        ):
            try:
                add(metadata)
            except (MetadataError, Internal) as error:
                errors.append(error.message)
        await stream.send_trailing_metadata()
        with pytest.raises(Cancelled, match="it ended with OK"):
            context.add_trailing_metadata({"x": "1"})

    served = await serve(handler)
    assert await served.unary() == "x"
    assert errors == ["metadata name 'grpc-status' is reserved", "initial metadata was sent already"]


@both_carriers
async def test_initial_metadata_arrives_before_the_first_message(serve: Serve) -> None:
    go = asyncio.Event()

    async def handler(stream: Any) -> None:
        await stream.send_initial_metadata()
        await go.wait()
        await stream.send_message(StringValue("x"))

    served = await serve(handler)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        await call.recv_initial_metadata()
        go.set()
        assert await call.recv_message() == StringValue("x")


@pytest.mark.parametrize("status", [Status.OUT_OF_RANGE, GrpclibStatus.OUT_OF_RANGE])
@both_carriers
async def test_a_handler_may_end_the_call_itself(serve: Serve, status: Any) -> None:
    ended = asyncio.Event()
    detail = StatusDetail("type.googleapis.com/test.Detail", b"\1")

    async def handler(stream: Any) -> None:
        await stream.send_trailing_metadata(
            status=status, status_message="zu weit", status_details=[detail], metadata={"x": "1"}
        )
        await asyncio.sleep(0)
        ended.set()
        raise RuntimeError("after the end")

    served = await serve(handler)
    with pytest.raises(OutOfRange, match="zu weit") as caught:
        await served.unary()
    assert caught.value.details == (detail,)
    assert caught.value.metadata == (("x", "1"),)
    await ended.wait()


async def collect(stream: Any, *steps: Callable[[], Awaitable[object]]) -> list[str]:
    """Run the steps and note which errors they raise."""
    found = []
    for step in steps:
        try:
            await step()
        except (RpcError, MetadataError, SerializationError) as error:
            found.append(f"{type(error).__name__}: {error.message}")
    return found


@both_carriers
async def test_misuse_is_refused_and_leaves_the_call_whole(serve: Serve) -> None:
    errors: list[str] = []

    async def handler(stream: Any) -> None:
        await stream.recv_message()
        errors.extend(
            await collect(
                stream,
                lambda: stream.send_initial_metadata(metadata={"x": "\n"}),
                stream.send_initial_metadata,
                stream.send_initial_metadata,
                lambda: stream.send_trailing_metadata(metadata={"grpc-status": "0"}),
                lambda: stream.send_message("text"),
                lambda: stream.send_message(StringValue("x")),
                lambda: stream.send_message(StringValue("y")),
            )
        )

    served = await serve(handler)
    assert await served.unary() == "x"
    kinds = [error.partition(":")[0] for error in errors]
    assert kinds == ["MetadataError", "Internal", "MetadataError", "EncodeError", "Internal"]
    assert "sent already" in errors[1]
    assert "second reply" in errors[-1]


@both_carriers
async def test_after_its_end_a_call_takes_nothing_more(serve: Serve) -> None:
    outcome: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()

    async def handler(stream: Any) -> None:
        await stream.send_trailing_metadata(status=Status.ABORTED)
        outcome.set_result(
            await collect(
                stream,
                lambda: stream.send_message(StringValue("x")),
                stream.send_initial_metadata,
                stream.send_trailing_metadata,
                stream.cancel,
            )
        )

    served = await serve(handler)
    with pytest.raises(Aborted):
        await served.unary()
    assert await outcome == ["Cancelled: the call is over: it ended with ABORTED"] * 3


async def test_a_handler_may_reset_its_call(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        await stream.cancel()

    served = await serve(handler)
    with pytest.raises(Cancelled, match="reset by the peer: CANCEL"):
        await served.unary()


@both_carriers
async def test_a_unary_request_is_given_out_once_and_then_the_stream_is_at_its_end(serve: Serve) -> None:
    received: list[Any] = []

    async def handler(stream: Any) -> None:
        received.extend([await stream.recv_message(), await stream.recv_message()])
        await stream.send_message(StringValue("x"))

    served = await serve(handler)
    await served.unary("q")
    assert received == [StringValue("q"), None]


async def test_a_request_stream_that_breaks_off_raises_in_the_handler(serve: Serve) -> None:
    outcome: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    async def handler(stream: Any) -> None:
        task = asyncio.create_task(stream.recv_message())
        try:
            await asyncio.wait([task])
        finally:
            await asyncio.wait([task])
            error = task.exception()
            assert error is not None
            outcome.set_result(error)

    served = await serve(handler, Cardinality.STREAM_STREAM)
    async with served.call() as call:
        await call.send_request()
        await until(lambda: served.server.in_flight)
        await call.cancel()
    error = await outcome
    assert isinstance(error, Cancelled)
    assert "the caller is gone" in str(error)


@both_carriers
async def test_two_tasks_of_a_handler_may_send_at_once(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        await asyncio.gather(*(stream.send_message(StringValue(letter * 100_000)) for letter in "abc"))

    served = await serve(handler, Cardinality.UNARY_STREAM)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        replies = [reply.value async for reply in call]
    assert sorted(replies) == [letter * 100_000 for letter in "abc"]


@both_carriers
async def test_an_error_after_replies_comes_after_them(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        for number in range(3):
            await stream.send_message(StringValue(str(number)))
        raise Internal("broken off")

    served = await serve(handler, Cardinality.UNARY_STREAM)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        assert [(await call.recv_message()).value for _ in range(3)] == ["0", "1", "2"]
        with pytest.raises(Internal, match="broken off"):
            await call.recv_message()


@both_carriers
async def test_metadata_after_the_reply_is_too_late(serve: Serve) -> None:
    """Also while the reply waits to leave with its status."""
    told: list[str] = []

    async def handler(stream: Any) -> None:
        await stream.send_message(StringValue("x"))
        try:
            await stream.send_initial_metadata(metadata={"late": "1"})
        except Internal as error:
            told.append(error.message)

    served = await serve(handler)
    assert await served.unary("q") == "x"
    assert told == ["initial metadata was sent already"]


@needs.fast_paths  # on the plain path, a cancelled timer keeps the call until asyncio drops the timer
async def test_a_call_is_forgotten_though_what_it_called_has_left_timers_and_a_connection(serve: Serve) -> None:
    seen: list[weakref.ref[Any]] = []

    inner = await serve(echo_once)

    async def handler(stream: Any) -> None:
        seen.append(weakref.ref(stream))
        await stream.recv_message()
        await inner.channel.connect()
        await stream.send_message(StringValue(await inner.unary("x", timeout=30.0)))

    outer = await serve(handler)
    assert await outer.unary(timeout=30.0) == "x"
    assert inner.channel.is_connected
    await asyncio.sleep(0)
    gc.collect()
    assert [call() for call in seen] == [None]


@both_carriers
async def test_small_replies_of_one_task_stay_out_of_another_tasks_large_ones(serve: Serve) -> None:
    async def handler(stream: Any) -> None:
        async def send_large() -> None:
            for letter in "abc":
                await stream.send_message(StringValue(letter * 2_000_000))  # more than a slice and the window

        large = asyncio.create_task(send_large())
        while not large.done():
            await stream.send_message(StringValue("s"))
            await asyncio.sleep(0)
        await large

    served = await serve(handler, Cardinality.UNARY_STREAM)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        received = [(len(set(message.value)), len(message.value)) async for message in call]
    assert [size for size in received if size != (1, 1)] == [(1, 2_000_000)] * 3


async def test_a_slow_reader_stops_a_handler_that_sends_small_messages(serve: Serve) -> None:
    """Unread output stays within the windows and the sockets' buffers, however small the messages are."""
    made = 0

    async def handler(stream: Any) -> None:
        nonlocal made
        for _ in range(200_000):
            await stream.send_message(StringValue("x" * 80))
            made += 1

    served = await serve(handler, Cardinality.UNARY_STREAM)
    async with served.call() as call:
        await call.send_message(StringValue("q"))
        await call.recv_message()
        before = -1
        while made != before:
            before = made
            await settle(2000)
        assert 10_000 < made < 50_000
        await call.cancel()


async def test_a_handler_loop_over_requests_that_are_there_lets_others_run(serve: Serve) -> None:
    turns: list[int] = []

    async def handler(stream: Any) -> None:
        await stream.recv_message()
        counting = asyncio.create_task(count())
        for _ in range(5 * BURST):
            await stream.recv_message()
        counting.cancel()

    async def count() -> None:
        while True:
            turns.append(1)
            await asyncio.sleep(0)

    served = await serve(handler, Cardinality.STREAM_STREAM)
    async with served.call() as call:
        await call.send_all(StringValue("x") for _ in range(6 * BURST))
        assert await call.recv_message() is None
    assert len(turns) >= 4


@pytest.mark.parametrize("cardinality", [Cardinality.STREAM_UNARY, Cardinality.UNARY_STREAM])
async def test_the_sizes_of_a_long_stream_are_counted_in_bounded_memory(serve: Serve, cardinality: Cardinality) -> None:
    many = [StringValue("x")] * (3 * BATCH)
    unsorted: list[int] = []

    async def handler(stream: Any) -> None:
        async for _ in stream:
            pass
        for message in many if cardinality.server_streaming else many[:1]:
            await stream.send_message(message)
        unsorted.append(len(stats.requests.new) + len(stats.replies.new))

    served = await serve(handler, cardinality)
    stats = served.server.stats.method(PATH)
    async with served.call() as call:
        await call.send_all(many if cardinality.client_streaming else many[:1])
        async for _ in call:
            pass
    assert unsorted[0] < BATCH + 2 * BURST
    assert stats.requests.count + stats.replies.count == len(many) + 1


@pytest.mark.parametrize(
    ("cardinality", "texts", "executed"),
    [(Cardinality.UNARY_UNARY, [], Executed.NO), (Cardinality.STREAM_UNARY, ["first"], Executed.MAYBE)],
)
async def test_an_oversized_message_proves_that_nothing_ran_only_if_it_is_the_only_request(
    serve, cardinality, texts, executed
):
    async def handler(call):
        async for message in call:
            stored.append(message.value)  # noqa: PERF401  # the loop ends with an error

    async def upload():
        async with served.call() as call:
            for text in texts:
                await call.send_message(StringValue(text))
            await call.send_message(StringValue("x" * 200), end=True)
            await call.recv_message()

    stored = []
    served = await serve(handler, cardinality, server_config=ServerConfig(max_message_size=100))
    with pytest.raises(ResourceExhausted) as raised:
        await upload()
    assert stored == texts
    assert raised.value.executed is executed
