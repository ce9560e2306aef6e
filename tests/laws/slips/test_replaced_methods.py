"""A client's interceptor that replaces `send_message` or `recv_message` sees each message once.

`tests/laws/serving/test_replaced_methods.py` has the same law for servers.
"""

from contextlib import asynccontextmanager

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite import rpc
from tests.laws.neighbours.scene import CLIENTS, KINDS, RETRYING, Echo, cells, connect, kinds_of

COUNT = 30
#: The drop-in has grpcio's interceptors, which have no such methods.
INTERCEPTED = [client for client in CLIENTS if client not in ("grpcio", "aio")]


class Talker(Echo):
    """Sends a burst of replies, so that the client finds most of them in its buffer."""

    async def answer(self, call):
        self.attempts += 1
        self.whole_uploads.append([request.value async for request in call])
        if self.attempts <= self.refusals:
            raise rpc.Unavailable("try again")
        for _ in range(COUNT if call.method.server_streaming else 1):
            await call.send_message(StringValue("reply"))


def marked(message):
    if isinstance(message, bytes):  # a synchronous stub encodes its requests itself
        return bytes(marked(StringValue.FromString(message)))
    return StringValue(f"{message.value}!")


class Audit:
    """An interceptor that marks each message, and counts the replies that pass before it exits."""

    def __init__(self):
        self.replies = 0

    @asynccontextmanager
    async def __call__(self, call):
        send = call.send_message
        receive = call.recv_message
        replies = []

        async def recv_message():
            if (reply := await receive()) is None:
                return None
            replies.append(reply)
            return marked(reply)

        call.send_message = lambda request, **options: send(marked(request), **options)
        call.recv_message = recv_message
        try:
            yield
        finally:
            self.replies += len(replies)


@pytest.mark.parametrize(("client", "stub"), cells(INTERCEPTED))
async def test_each_message_passes_the_replaced_methods_once(client, stub):
    audit = Audit()
    async with Talker() as talker:
        call = await connect(talker, client, stub, interceptors=[audit])
        for kind in kinds_of(client):
            for refusals in (0, 1) if client in RETRYING else (0,):
                talker.attempts = audit.replies = 0
                talker.refusals = refusals
                talker.whole_uploads.clear()
                replies = await call(kind, [StringValue("word")] * COUNT, 60)
                requests = ["word!"] * (COUNT if KINDS[kind].client_streaming else 1)
                assert talker.whole_uploads == [requests] * (1 + refusals), kind
                assert replies == [StringValue("reply!")] * (COUNT if KINDS[kind].server_streaming else 1), kind
                assert audit.replies == len(replies), kind
