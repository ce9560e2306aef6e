"""`open_call` of a generated blocking stub."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from grpclib.const import Cardinality

from orbit_lite import ConfigurationError, Executed, OrbitError, RetryConfig, SerializationError, Server
from orbit_lite.rpc import (
    BlockingChannel,
    Cancelled,
    DeadlineExceeded,
    MetadataError,
    NotFound,
    Unavailable,
    current_call,
    open_call,
)
from tests.helpers.echo import Service
from tests.helpers.loopback import listening

pytestmark = pytest.mark.pypy

SCHEMA = """
syntax = "proto3";
package memos;
message Memo { string text = 1; }
service Memos {
  rpc Channel(Memo) returns (Memo);
  rpc Add(Memo) returns (Memo);
  rpc List(Memo) returns (stream Memo);
  rpc Upload(stream Memo) returns (Memo);
  rpc Chat(stream Memo) returns (stream Memo);
}
"""
CLIENTS = {"plain": {}, "pool": {"retry": RetryConfig()}, "balanced": {"policy": "round_robin"}}


@pytest.fixture(scope="module")
def memos(make):
    return make(SCHEMA).module("memos")


@pytest.fixture
def run(memos):
    """Return a function that runs `program(stub)` in a thread, and returns what the handlers have noted."""
    events = []

    async def answer(memo):
        call = current_call()
        events.append(memo.text)
        if memo.text == "refuse" and len(events) == 1:
            raise call.refuse(Unavailable("try again"))
        call.add_initial_metadata({"x-user": call.metadata.get("x-user", "nobody")})
        call.add_trailing_metadata({"x-cost": str(len(events))})
        if memo.text == "missing":
            raise NotFound("no such memo")
        if memo.text == "wait":
            await asyncio.Event().wait()
        return memo

    class Memos(memos.MemosBase):
        async def add(self, memo):
            return await answer(memo)

        channel = add

        async def list(self, memo):
            yield await answer(memo)

        async def upload(self, requests):
            return await answer(memos.Memo("".join([memo.text async for memo in requests])))

        async def chat(self, requests):
            async for memo in requests:
                yield await answer(memo)

    async def run(program, **options):
        async with listening(Server([Memos()])) as server, BlockingChannel(server.addresses[0], **options) as channel:
            await asyncio.to_thread(program, memos.MemosBlockingStub(channel, metadata={"x-user": "ada"}))
        return events

    return run


@pytest.mark.parametrize("method", ["add", "channel_", "list", "upload", "chat"])
@pytest.mark.parametrize("client", CLIENTS)
async def test_it_reads_a_replys_headers_and_trailers(run, memos, client, method):
    def program(stub):
        with open_call(getattr(stub, method)) as call:
            assert call.initial_metadata is None
            call.send_all([memos.Memo("tea")])
            call.recv_initial_metadata()
            assert call.initial_metadata == {"x-user": "ada"}
            assert list(call) == [memos.Memo("tea")]
        assert call.trailing_metadata == {"x-cost": "1"}

    assert await run(program, **CLIENTS[client]) == ["tea"]


async def test_it_has_the_metadata_of_the_last_attempt(run, memos):
    def program(stub):
        with open_call(stub.add, metadata={"x-user": "bob"}) as call:
            call.send_message(memos.Memo("refuse"))
            assert call.recv_message() == memos.Memo("refuse")
        assert (call.initial_metadata, call.trailing_metadata) == ({"x-user": "bob"}, {"x-cost": "2"})

    await run(program, retry=RetryConfig())


@pytest.mark.parametrize("last_step", ["recv_message", "recv_trailing_metadata", "end"])
async def test_the_error_reaches_the_caller_and_an_interceptor_even_unread(run, memos, last_step):
    seen = []

    @asynccontextmanager
    async def watch(call):
        try:
            yield
        except NotFound as error:
            seen.append(error)
            raise

    def fail(stub):
        with open_call(stub.add) as call:
            call.send_message(memos.Memo("missing"))
            getattr(call, last_step)()

    def program(stub):
        with pytest.raises(NotFound) as raised:
            fail(stub)
        assert dict(raised.value.metadata)["x-cost"] == "1"
        assert [error.message for error in seen] == ["no such memo"]

    await run(program, interceptors=[watch])


async def test_another_calls_error_leaves_the_block_as_it_is(run):
    error = NotFound("elsewhere")

    def program(stub):
        with pytest.raises(NotFound) as raised, open_call(stub.add):
            raise error
        assert raised.value is error

    assert await run(program) == []


async def test_the_call_goes_on_after_a_request_that_cannot_be_sent(run, memos):
    def program(stub):
        with open_call(stub.upload) as call:
            with pytest.raises(SerializationError):
                call.send_message(memos.Memo(7))
            call.send_all([memos.Memo("t"), memos.Memo("ea")])

    assert await run(program) == ["tea"]


async def test_an_upload_that_is_left_without_its_end_is_cancelled(run, memos):
    def leave(stub, last_act):
        with open_call(stub.upload) as call:
            call.send_message(memos.Memo("half"))
            last_act(call)

    def program(stub):
        with pytest.raises(Cancelled, match=r"end\(\)"):
            leave(stub, lambda _: None)
        with pytest.raises(StopIteration):
            leave(stub, lambda _: next(iter(())))
        leave(stub, lambda call: call.cancel())
        stub.add(memos.Memo("whole"))

    assert await run(program) == ["whole"]


async def test_its_options_are_checked_and_apply(run, memos):
    def wait(stub):
        with open_call(stub.add, timeout=0.01) as call:
            call.send_message(memos.Memo("wait"))
            call.recv_message()

    def program(stub):
        with pytest.raises(MetadataError, match="lacks 'x-user'"):
            open_call(stub.add, metadata={})
        with pytest.raises(DeadlineExceeded):
            wait(stub)

    await run(program)


async def test_a_step_outside_the_block_raises(run, memos):
    def program(stub):
        call = open_call(stub.add)
        with pytest.raises(Cancelled, match="outside its `with` block"):
            call.send_message(memos.Memo("early"))
        with call:
            call.send_message(memos.Memo("tea"))
        with pytest.raises(Cancelled, match="outside its `with` block"):
            call.recv_message()
        with pytest.raises(LookupError), open_call(stub.add) as call:
            raise LookupError
        with pytest.raises(Cancelled, match="outside its `with` block"):
            call.send_message(memos.Memo("late"))

    assert await run(program) == ["tea"]


async def test_a_call_whose_channel_is_closed_may_have_run(run, memos):
    def program(stub):
        with open_call(stub.add) as call:
            call.send_message(memos.Memo("wait"))
            stub.channel.close()
            with pytest.raises(Cancelled) as raised:
                call.recv_message()
        assert raised.value.executed is Executed.MAYBE

    await run(program)


async def test_a_coroutine_may_not_enter_it(memos):
    async with BlockingChannel("127.0.0.1:1") as channel:
        with pytest.raises(ConfigurationError, match="await"), open_call(memos.MemosBlockingStub(channel).add):
            pass


@pytest.fixture
def download(memos):
    """Return a function that runs `program(call)` on a download whose replies, given as bytes, arrive together."""

    async def download(replies, program, **options):
        async def handle(call):
            await call.recv_message()
            for reply in replies:
                await call.send_message(reply)

        def read(channel):
            with open_call(memos.MemosBlockingStub(channel).list) as call:
                call.send_message(memos.Memo())
                return program(call)

        service = Service(handle, Cardinality.UNARY_STREAM, message=bytes, path="/memos.Memos/List")
        async with listening(Server([service])) as server, BlockingChannel(server.addresses[0], **options) as channel:
            return await asyncio.to_thread(read, channel)

    return download


async def test_replies_that_come_together_keep_their_order_before_a_damaged_one(download, memos):
    sent = [memos.Memo(str(number)) for number in range(30)]

    def program(call):
        assert [call.recv_message() for _ in sent] == sent
        with pytest.raises(OrbitError, match="cannot be decoded"):
            call.recv_message()

    await download([*map(bytes, sent), b"\xff", b""], program)


async def test_an_unread_reply_is_dropped_even_if_it_is_damaged(download, memos):
    assert await download([b"", b"", b"\xff"], lambda call: call.recv_message()) == memos.Memo()


@pytest.mark.parametrize("step", ["cancel", "recv_trailing_metadata", "leave"])
async def test_unread_replies_are_gone_after_the_end(download, step):
    def program(call):
        call.recv_message()
        if step == "cancel":
            call.cancel()
            with pytest.raises(Cancelled):
                call.recv_message()
        elif step == "recv_trailing_metadata":
            call.recv_trailing_metadata()
            assert call.recv_message() is None
        return call

    call = await download([b""] * 5, program)
    with pytest.raises(Cancelled, match="outside its `with` block"):
        call.recv_message()


async def test_a_second_block_gets_no_reply_of_the_first(download, memos):
    sent = [memos.Memo(str(number)) for number in range(5)]

    def program(call):
        call.recv_message()
        call.__exit__(None, None, None)
        call.__enter__()
        call.send_message(memos.Memo())
        return list(call)

    assert await download(list(map(bytes, sent)), program) == sent


async def test_an_interceptor_sees_only_the_replies_that_are_read(download):
    seen = []

    @asynccontextmanager
    async def watch(call):
        receive = call.recv_message

        async def recv_message():
            seen.append(await receive())
            return seen[-1]

        call.recv_message = recv_message
        yield

    await download([b""] * 5, lambda call: call.recv_message(), interceptors=[watch])
    assert len(seen) == 1
