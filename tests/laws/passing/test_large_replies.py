"""A reply has the limit on sub-messages that a request has, on every client that decodes it."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite import Executed, rpc
from orbit_proto.orbit.lite import RecordsCommit
from tests.helpers.sub_messages import low_limit  # noqa: F401  # a fixture
from tests.laws.passing.scene import PAY

pytestmark = pytest.mark.usefixtures("low_limit")

EMPTY = b"\x0a\x00"  # one of the `changes` of a RecordsCommit
RETRY = rpc.RetryConfig(idempotent_methods={PAY})


class Repeater:
    """Answers with as many sub-messages as the request says."""

    path, way, runs = PAY, "server", 0

    def __init__(self, kind):
        self.kind = kind

    async def answer(self, call):
        self.runs += 1
        await call.send_message(EMPTY * int(await call.recv_message()))

    def __mapping__(self):
        return {PAY: Handler(self.answer, self.kind, bytes, bytes)}


@asynccontextmanager
async def observe(call):
    yield


async def plain(scene, url, config, **options):
    return await scene.enter_async_context(rpc.Channel.from_url(url, config=config, **options))


async def pooled(scene, url, config):
    return (await scene.enter_async_context(rpc.ConnectionPool(config, retry=RETRY))).channel(url)


async def balanced(scene, url, config):
    pool = await scene.enter_async_context(rpc.ConnectionPool(config, retry=RETRY))
    return await scene.enter_async_context(rpc.BalancedChannel(url, pool=pool))


CLIENTS = {
    "channel": plain,
    "intercepted": partial(plain, interceptors=[observe]),
    "pool": pooled,
    "balanced": balanced,
}


async def at_once(channel, kind, request):
    return await channel.unary_unary(PAY, request, RecordsCommit)


async def step_by_step(channel, kind, request):
    async with channel.request(PAY, kind, bytes, RecordsCommit) as call:
        await call.send_message(request, end=True)
        await asyncio.sleep(0)
        (reply,) = [reply async for reply in call]
    return reply


@pytest.mark.parametrize("limit", [1000, 50_000], ids=["in one frame", "in many frames"])
@pytest.mark.parametrize(
    ("ask", "kind"),
    [
        (at_once, Cardinality.UNARY_UNARY),
        (step_by_step, Cardinality.UNARY_UNARY),
        (step_by_step, Cardinality.UNARY_STREAM),
    ],
)
@pytest.mark.parametrize("client", CLIENTS)
async def test_a_reply_with_too_many_sub_messages_is_refused_and_not_asked_for_again(scene, client, ask, kind, limit):
    repeater = Repeater(kind)
    channel = await CLIENTS[client](scene, await scene.serve(repeater), rpc.TransportConfig(max_message_size=8 * limit))
    assert len((await ask(channel, kind, b"%d" % limit)).changes) == limit
    with pytest.raises(rpc.ResourceExhausted, match=f"reply.*{limit} sub-messages.*max_message_size") as raised:
        await ask(channel, kind, b"%d" % (limit + 1))
    assert (raised.value.executed, repeater.runs) == (Executed.YES, 2)
