"""A service with a method of each kind. A request's text tells it what to do."""

import asyncio

from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality, Handler

from orbit_lite.rpc import NotFound, current_call

CALL, LIST, SUM, CHAT = (f"/test.Shop/{name}" for name in ("Call", "List", "Sum", "Chat"))


class Shop:
    def __init__(self, cls=StringValue):
        self.cls = cls
        self.calls = []
        self.sent = 0
        self.go = asyncio.Event()

    async def call(self, stream):
        request = await stream.recv_message()
        self.calls.append(current_call())
        stream.add_trailing_metadata({"after": "1"})
        match getattr(request, "value", ""):
            case "wait":
                await self.go.wait()
            case "fail":
                raise NotFound("no café", details=[StringValue("x")])
            case "long failure":
                raise NotFound("x" * 3000)
            case "large":
                request = StringValue("x" * 1_000_000)
        await stream.send_message(request)

    async def list(self, stream):
        request = await stream.recv_message()
        while request.value == "flood":
            await stream.send_message(StringValue("x" * 300_000))
            self.sent += 1
        for letter in request.value:
            if letter == "!":
                raise NotFound("no more")
            await stream.send_message(StringValue(letter))

    async def sum(self, stream):
        await stream.send_message(StringValue("".join([message.value async for message in stream])))

    def __mapping__(self):
        handlers = zip((CALL, LIST, SUM, CHAT), (self.call, self.list, self.sum, self.call), Cardinality, strict=True)
        return {path: Handler(func, kind, self.cls, self.cls) for path, func, kind in handlers}


def frame(content, flags=0):
    return bytes([flags]) + len(bytes(content)).to_bytes(4) + bytes(content)


async def ask(channel, text="hi", **options):
    return (await channel.unary_unary(CALL, StringValue(text), StringValue, **options)).value
