"""A stub's unary call with an interceptor takes the fast path, and the interceptor cannot tell.

The oracle is the same call through `request`, which is an ordinary `ClientCall` from its start.
"""

import asyncio
import inspect
from contextlib import asynccontextmanager

import pytest
from grpclib.const import Cardinality

from orbit_lite._base.fast import FAST
from orbit_lite.errors import OrbitError
from orbit_lite.rpc import ClientCall, ConnectionPool, Deadline, NotFound, Server
from orbit_lite.rpc.client.calls.stream import ClientStream
from tests.helpers.echo import Service
from tests.helpers.loopback import listening

PATH = "/test.Shop/Buy"


class Reply:
    @staticmethod
    def FromString(data):  # noqa: N802
        if data == b"broken":
            raise ValueError("it is broken")
        return data[:10]


class Shop(Service):
    def __init__(self):
        super().__init__(self.buy, message=bytes, path=PATH)
        self.has_begun = asyncio.Event()
        self.may_end = asyncio.Event()

    async def buy(self, call):
        request = await call.recv_message()
        call.add_initial_metadata({"got": ",".join(call.metadata)})
        call.add_trailing_metadata({"cost": "3"})
        if request != b"warm":
            self.has_begun.set()
            await self.may_end.wait()
        if request == b"missing":
            raise NotFound("no such thing")
        await call.send_message(request * 100_000 if request == b"large" else request)


async def by_stub(channel, request):
    return await channel.unary_unary(PATH, request, Reply, timeout=600)


async def by_request(channel, request):
    async with channel.request(PATH, Cardinality.UNARY_UNARY, bytes, Reply, timeout=600) as call:
        await call.send_message(request, end=True)
        return await call.recv_message()


async def outcome_of(act, *arguments):
    try:
        result = act(*arguments)
        return await result if inspect.isawaitable(result) else result
    except OrbitError as error:
        return type(error), error.message, error.executed, error.method
    except asyncio.CancelledError:
        return "cancelled"


def replace_metadata(call):
    call.metadata = {"token": "new"}


def shorten_deadline(call):
    call.deadline = Deadline.after(0)


def refuse(call):
    raise NotFound("refused")


ACTS = {
    "nothing": lambda call: isinstance(call, ClientCall),
    "read the request's members": lambda call: (call.method, call.metadata, 500 < call.deadline.remaining() <= 600),
    "read the response's members": lambda call: (call.initial_metadata, call.trailing_metadata, call.peer is None),
    "replace the metadata": replace_metadata,
    "read, and replace the metadata": lambda call: (call.peer is None, replace_metadata(call)),
    "cancel": lambda call: call.cancel(),
}
ACTS_AT = {
    "before": {**ACTS, "refuse": refuse, "shorten the deadline": shorten_deadline},
    "meanwhile": {**ACTS, "cancel the task": lambda call: call._scope.owner.cancel()},
    "after": {
        **ACTS,
        "refuse": refuse,
        "receive": lambda call: call.recv_message(),
        "wait for the headers": lambda call: call.recv_initial_metadata(),
        "wait for the trailers": lambda call: call.recv_trailing_metadata(),
        "send": lambda call: call.send_message(b""),
    },
}


async def story(ask, request, moment, act):
    """Return all that the interceptor, the caller and the pool have seen of one call."""
    seen, calls, shop = [], [], Shop()

    async def act_at(now):
        if now == moment and act is refuse:
            act(calls[-1])
        elif now == moment:
            seen.append(await outcome_of(act, calls[-1]))

    @asynccontextmanager
    async def watch(call):
        calls.append(call)
        if len(calls) <= 2:
            yield
            return
        await act_at("before")
        try:
            yield
        except BaseException as error:
            seen.append(type(error))
            raise
        finally:
            await act_at("after")

    async with listening(Server([shop])) as server, ConnectionPool(interceptors=[watch]) as pool:
        channel = pool.channel(f"127.0.0.1:{server.port}", retry=False)
        for _ in range(2):
            await by_stub(channel, b"warm")
        running = asyncio.create_task(outcome_of(ask, channel, request))
        if moment == "meanwhile":
            await shop.has_begun.wait()
            await act_at("meanwhile")
        shop.may_end.set()
        seen.append(await running)
        seen.append((calls[-1].initial_metadata, calls[-1].trailing_metadata))
        return seen, channel.open_streams, pool.stats.total_requests, pool.stats.total_errors


@pytest.mark.parametrize("request_", [b"small", b"large", b"missing", b"broken"])
@pytest.mark.parametrize(("moment", "name"), [(moment, name) for moment, acts in ACTS_AT.items() for name in acts])
async def test_an_interceptor_sees_an_ordinary_call(moment, name, request_):
    act = ACTS_AT[moment][name]
    assert await story(by_stub, request_, moment, act) == await story(by_request, request_, moment, act)


@pytest.mark.skipif(not FAST, reason="the fast paths are off")
async def test_a_usual_interceptor_needs_no_stream(monkeypatch):
    @asynccontextmanager
    async def sign(call):
        call.metadata = {"token": f"{call.method.path} {call.deadline is None} {len(call.metadata)}"}
        yield

    async with listening(Server([Shop()])) as server, ConnectionPool(interceptors=[sign, sign]) as pool:
        channel = await pool.get_connection(f"127.0.0.1:{server.port}")
        made, make = [], ClientStream.__init__
        monkeypatch.setattr(ClientStream, "__init__", lambda *arguments: made.append(make(*arguments)))
        for _ in range(20):
            assert await by_stub(channel, b"warm") == b"warm"
    assert len(made) < 10  # a call waits the slow way if its connection is behind with reading
