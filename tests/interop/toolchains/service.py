"""gRPC's interop service, `grpc.testing.TestService`, with the fields that the cases without a cloud use."""

import asyncio
from dataclasses import dataclass

from betterproto import Message, bool_field, bytes_field, int32_field, message_field, string_field
from grpclib import GRPCError, Status
from grpclib.const import Cardinality, Handler

INITIAL, TRAILING = "x-grpc-test-echo-initial", "x-grpc-test-echo-trailing-bin"
message = dataclass(eq=False, repr=False)


@message
class Empty(Message):
    pass


@message
class Flag(Message):
    value: bool = bool_field(1)


@message
class Payload(Message):
    body: bytes = bytes_field(2)


@message
class WantedStatus(Message):
    code: int = int32_field(1)
    text: str = string_field(2)


@message
class WantedReply(Message):
    size: int = int32_field(1)
    microseconds: int = int32_field(2)
    compressed: Flag = message_field(3)


@message
class UnaryRequest(Message):
    size: int = int32_field(2)
    payload: Payload = message_field(3)
    compressed: Flag = message_field(6)
    status: WantedStatus = message_field(7)


@message
class StreamRequest(Message):
    replies: list[WantedReply] = message_field(2)
    payload: Payload = message_field(3)
    status: WantedStatus = message_field(7)


@message
class Chunk(Message):
    payload: Payload = message_field(1)


@message
class Total(Message):
    size: int = int32_field(1)


METHODS = {
    "EmptyCall": (Cardinality.UNARY_UNARY, Empty, Empty),
    "UnaryCall": (Cardinality.UNARY_UNARY, UnaryRequest, Chunk),
    "StreamingInputCall": (Cardinality.STREAM_UNARY, Chunk, Total),
    "StreamingOutputCall": (Cardinality.UNARY_STREAM, StreamRequest, Chunk),
    "FullDuplexCall": (Cardinality.STREAM_STREAM, StreamRequest, Chunk),
}


def chunk(size):
    return Chunk(Payload(bytes(size)))


def begin(channel, method, **options):
    return channel.request(f"/grpc.testing.TestService/{method}", *METHODS[method], **options)


class Service:
    """delay: returns the seconds that a unary call takes."""

    def __init__(self, delay=lambda: 0):
        self._delay = delay
        self._answers = asyncio.Semaphore(0)
        self.cancelled = 0
        self.clients = set()

    def __mapping__(self):
        handlers = (self._empty, self._unary, self._add_up, self._stream, self._stream)
        return {
            f"/grpc.testing.TestService/{name}": Handler(handler, *shape)
            for (name, shape), handler in zip(METHODS.items(), handlers, strict=True)
        }

    async def wait_for_answers(self, count):
        for _ in range(count):
            await self._answers.acquire()

    async def _empty(self, call):
        await call.send_message(await call.recv_message())

    async def _unary(self, call):
        self.clients.add(call.peer.addr())
        echo_metadata(call)
        request = await call.recv_message()
        raise_if_wanted(request.status)
        try:
            await asyncio.sleep(self._delay())
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        await call.send_message(chunk(request.size))
        self._answers.release()

    async def _add_up(self, call):
        await call.send_message(Total(sum([len(request.payload.body) async for request in call])))

    async def _stream(self, call):
        echo_metadata(call)
        async for request in call:
            raise_if_wanted(request.status)
            for reply in request.replies:
                await asyncio.sleep(reply.microseconds / 1e6)
                await call.send_message(chunk(reply.size))


def echo_metadata(call):
    if INITIAL in call.metadata:
        call.add_initial_metadata({INITIAL: call.metadata[INITIAL]})
    if TRAILING in call.metadata:
        call.add_trailing_metadata({TRAILING: call.metadata[TRAILING]})


def raise_if_wanted(status):
    if status.code:
        raise GRPCError(Status(status.code), status.text)
