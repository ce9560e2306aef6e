"""What people usually write with gRPC. A type checker must refuse the lines that end in `wrong`, and no others."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import fields, replace
from datetime import timedelta
from hmac import compare_digest
from typing import TypeVar, assert_type

from notes_proto.notes import Count, Note, NotesBase, NotesBlockingStub, NotesStub

from orbit_lite import (
    BlockingChannel,
    Channel,
    ConnectionPool,
    RaftConfig,
    RetryConfig,
    Server,
    Status,
    TransportConfig,
)
from orbit_lite.codec import Message
from orbit_lite.codec.well_known import Empty, FieldMask
from orbit_lite.rpc import (
    BlockingCall,
    ClientCall,
    InvalidArgument,
    Metadata,
    ServerApp,
    ServerCall,
    ServerConfig,
    current_call,
    current_metadata,
    in_thread,
    open_call,
)
from orbit_lite.rpc.interceptors import InterceptedCall

MINUTE = timedelta(minutes=1)
M = TypeVar("M", bound=Message)


def names_of(message: Message, cls: type[Message]) -> list[str]:
    return [field.name for field in fields(message) + fields(cls)]


def copy_of(message: Message) -> Message:
    return replace(message)


def updated(message: M, update: M, mask: FieldMask) -> M:
    changed = replace(message)
    mask.apply(update, changed)
    return changed


class Notes(NotesBase):
    async def add(self, request: Note) -> Count:
        return Count(1)

    async def clear(self, request: Empty) -> None:
        pass

    @in_thread
    def list(self, request: Empty) -> Iterator[Note]:
        call = current_call()
        while call is not None and not call.is_over:
            yield Note("again")

    async def upload(self, requests: AsyncIterator[Note]) -> Count:
        return Count(len([note async for note in requests]))

    async def chat(self, requests: AsyncIterator[Note]) -> AsyncIterator[Count]:
        async for note in requests:
            yield Count(len(note.text))


def check_token(call: ServerCall) -> bool:
    assert call.metadata.get("key-bin", b"").hex() == ""
    assert call.metadata.get("key-bin", "") != b"secret"
    user = call.metadata.get("x-user", "")
    if "x-proxy-user" in call.metadata:
        user = call.metadata["x-proxy-user"]
    assert not user
    return compare_digest(call.metadata.get("authorization", "").encode(), b"sesame")


@asynccontextmanager
async def validate(call: ServerCall) -> AsyncIterator[None]:
    if not call.method.client_streaming and await call.recv_message() == Note():
        raise InvalidArgument("the note is empty")
    call.add_trailing_metadata({"x-request-id": call.metadata.get("x-request-id") or "none"})
    yield


@asynccontextmanager
async def sign(call: ClientCall) -> AsyncIterator[None]:
    call.metadata = {**call.metadata, "authorization": "sesame"}
    yield


@asynccontextmanager
async def number(call: InterceptedCall) -> AsyncIterator[None]:
    call.metadata = Metadata([*call.metadata.items(), ("x-request-id", "7")])
    yield


async def use(stub: NotesStub) -> None:
    assert await stub.clear(timeout=MINUTE, metadata=current_metadata()) == Empty()
    async with aclosing(stub.list()) as notes:
        assert (await anext(notes)).text == "again"
    async with open_call(stub.chat, timeout=MINUTE) as call:
        assert_type(call, ClientCall[Note, Count])
        await call.send_message(Note("four"))
        assert await call.recv_message() == Count(4)
    async with open_call(stub.list) as listing:
        await listing.send_message(Empty())
        assert assert_type(await listing.recv_message(), Note | None) == Note("again")
    assert_type(open_call(stub.add), ClientCall[Note, Count])
    assert_type(open_call(stub.upload), ClientCall[Note, Count])


def use_blocking(address: str) -> None:
    with BlockingChannel(address, interceptors=[sign]) as channel:
        stub = NotesStub(channel)
        assert assert_type(channel.call(stub.clear, timeout=MINUTE), Empty) == Empty()
        assert channel.stub(NotesStub).clear() == Empty()
        with channel.call(stub.list) as notes:
            assert next(notes).text == "again"
        blocking = NotesBlockingStub(channel, timeout=MINUTE)
        assert assert_type(blocking.clear(), Empty) == Empty()
        with blocking.list(timeout=MINUTE) as notes:
            assert assert_type(next(notes), Note).text == "again"
        with open_call(blocking.add, timeout=MINUTE) as call:
            assert_type(call, BlockingCall[Note, Count])
            call.send_message(Note("four"), end=True)
            assert assert_type(call.recv_message(), Count | None) == Count(1)
        assert assert_type(call.trailing_metadata, Metadata | None) == {"x-request-id": "none"}
        with open_call(blocking.clear) as clearing:
            clearing.send_message(Empty())
        assert_type(open_call(blocking.upload), BlockingCall[Note, Count])
        assert_type(open_call(blocking.chat), BlockingCall[Note, Count])


async def main() -> None:
    config = replace(TransportConfig(connect_timeout=MINUTE, keep_alive_interval="auto"), request_timeout=MINUTE)
    assert assert_type(config.request_timeout, float) == 60
    assert RaftConfig(election_timeout_max=MINUTE).election_timeout_max == 60
    retry = RetryConfig(idempotent_methods={"/notes.Notes/Clear"}, retryable_codes={Status.UNAVAILABLE})
    app = ServerApp([Notes()], guard=check_token, interceptors=[validate], config=ServerConfig(cancel_grace=MINUTE))
    async with Server(app) as server:
        await server.start("127.0.0.1:0")
        address = server.addresses[0]
        async with Channel(address, interceptors=[sign, number]) as channel:
            await use(NotesStub(channel, timeout=MINUTE))
        async with ConnectionPool(config, retry=retry, interceptors=[sign]) as pool:
            await use(NotesStub(pool.channel(address)))
        await asyncio.to_thread(use_blocking, address)


class Mistaken(NotesBase):
    async def add(self, request: Count) -> Count:  # wrong
        return request

    async def upload(self, requests: AsyncIterator[Note]) -> None:  # wrong
        pass


def blocking_mistakes(stub: NotesBlockingStub, channel: Channel) -> None:
    stub.ad(Note())  # wrong
    stub.add(Count())  # wrong
    stub.add(Note(), timeuot=1)  # wrong
    print(stub.add(Note()).text)  # wrong
    stub.upload(Note())  # wrong
    print(next(stub.chat([Note()])).text)  # wrong
    NotesBlockingStub(channel)  # wrong
    open_call(stub.add).send_message(Count())  # wrong
    open_call(stub.upload).send_all([Count()])  # wrong


async def mistakes(stub: NotesStub, channel: BlockingChannel) -> None:
    print(Note().txet)  # wrong
    current_metadata().get("x-user", "").decode()  # wrong
    current_metadata().get("key-bin", b"").encode()  # wrong
    await stub.add()  # wrong
    await stub.add(Count())  # wrong
    await open_call(stub.chat).send_message(Count())  # wrong
    channel.call(stub.add)  # wrong
    TransportConfig(connect_timeout=None)  # wrong
    TransportConfig().connect_timeout = 1.0  # wrong


asyncio.run(main())
