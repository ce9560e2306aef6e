"""Law 20 for the error of a client's interceptor: its NO is about that client's call, and not about a handler."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
from grpclib.events import SendRequest, listen

from orbit_lite import BalancedChannel, Channel, ConnectionPool, Executed, grpcio
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import (
    Aborted,
    BlockingChannel,
    Cardinality,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
    current_call,
)
from tests.laws.passing.scene import NOTIFY, WAYS, Service, failure_of, nothing, notify, refusing, try_to

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES

#: Each way in which an error says NO.
REFUSALS = {
    "argument": partial(ResourceExhausted, "our quota is used up", executed=NO),
    "metadata": partial(Unavailable, "not now", metadata={"orbit-executed": "no"}),
    "status": partial(Unauthenticated, "our token cannot be renewed"),
    "class": partial(NotLeader, "ask the leader"),
}


def before(error):
    @asynccontextmanager
    async def intercept(call):
        raise error
        yield

    return intercept


def after(error):
    @asynccontextmanager
    async def intercept(call):
        yield
        raise error

    return intercept


async def by_channel(url, error, when=before):
    async with Channel.from_url(url, interceptors=[when(error)]) as channel:
        await notify(channel)


async def after_the_reply(url, error):
    await by_channel(url, error, after)


async def by_request(url, error):
    channel = Channel.from_url(url, interceptors=[before(error)])
    async with channel, channel.request(NOTIFY, Cardinality.UNARY_UNARY, bytes, bytes):
        pass


async def by_listener(url, error):
    async def refuse(event):
        raise error

    async with Channel.from_url(url) as channel:
        listen(channel, SendRequest, refuse)
        await notify(channel)


async def by_pool(url, error):
    async with ConnectionPool(interceptors=[before(error)]) as pool:
        await notify(pool.channel(url))


async def by_balancer(url, error):
    async with ConnectionPool(interceptors=[before(error)]) as pool, BalancedChannel(url, pool=pool) as channel:
        await notify(channel)


def call_blocking(url, error):
    with BlockingChannel.from_url(url, interceptors=[before(error)]) as channel:
        channel.unary_unary(NOTIFY)(b"")


async def by_blocking_channel(url, error):
    await asyncio.to_thread(call_blocking, url, error)


async def by_drop_in(url, error):
    class Refusing(grpcio.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, continuation, details, request):
            raise error

    def call():
        with grpcio.insecure_channel(url.removeprefix("http://")) as channel:
            grpcio.intercept_channel(channel, Refusing()).unary_unary(NOTIFY)(b"")

    await asyncio.to_thread(call)


async def by_aio(url, error):
    class Refusing(grpcio.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            raise error

    async with grpcio.aio.insecure_channel(url.removeprefix("http://"), interceptors=[Refusing()]) as channel:
        await channel.unary_unary(NOTIFY)(b"")


CLIENTS = [
    by_channel,
    after_the_reply,
    by_request,
    by_listener,
    by_pool,
    by_balancer,
    by_blocking_channel,
    by_drop_in,
    by_aio,
]


@pytest.fixture
async def mail(scene):
    return await scene.serve(Service(nothing, NOTIFY))


async def check_runs_once(scene, payments, refusal):
    error = await scene.failure(payments)
    assert (error.executed, payments.runs) == (MAYBE, 1)
    assert (error.code, error.message) == (refusal.code, refusal.message)


@pytest.mark.parametrize("says", REFUSALS)
@pytest.mark.parametrize("client", CLIENTS)
async def test_the_no_of_each_clients_interceptor_is_not_sent(scene, mail, client, says):
    refusal = Unavailable("Cluster error: ask the leader") if says == "class" else REFUSALS[says]()
    await check_runs_once(scene, Service(lambda: client(mail, REFUSALS[says]())), refusal)


@pytest.mark.parametrize("way", WAYS)
async def test_no_way_of_serving_sends_an_interceptors_no(scene, mail, way):
    refusal = REFUSALS["argument"]()
    await check_runs_once(scene, Service(lambda: by_channel(mail, refusal), way=way), refusal)


@pytest.mark.parametrize("says", ["argument", "metadata"])
async def test_a_call_from_a_thread_without_the_handlers_context_is_no_exception(scene, mail, says):
    refusal = REFUSALS[says]()
    loop = asyncio.get_running_loop()
    await check_runs_once(scene, Service(lambda: loop.run_in_executor(None, call_blocking, mail, refusal)), refusal)


@pytest.mark.parametrize(("kind", "executed"), [(Aborted, MAYBE), (Unavailable, YES)])
async def test_maybe_and_yes_are_sent(scene, mail, kind, executed):
    payments = Service(lambda: by_channel(mail, kind("no receipt", executed=executed)))
    assert (await scene.failure(payments)).executed is executed


@pytest.mark.parametrize("says", REFUSALS)
async def test_a_guard_keeps_the_no(scene, mail, says):
    error = await scene.failure(Service(nothing), retries=False, guard=lambda _: by_channel(mail, REFUSALS[says]()))
    assert error.executed is NO


async def test_a_handler_may_raise_the_instance_that_an_interceptor_has_raised_for_another_call(scene, mail):
    no_token = Unauthenticated("no token")
    assert (await scene.failure(Service(lambda: by_channel(mail, no_token)))).executed is MAYBE
    assert (await scene.failure(Service(refusing(no_token)))).executed is NO


async def test_a_handler_that_catches_the_error_may_refuse(scene, mail):
    async def work():
        await try_to(by_channel(mail, REFUSALS["argument"]()))
        raise current_call().refuse(Unavailable("nothing was booked"))

    assert (await scene.failure(Service(work), retries=False)).executed is NO


async def test_a_handlers_own_error_keeps_its_no_if_an_interceptor_raises_it_again(scene, mail):
    class RaisingAgain:
        def __init__(self, call):
            pass

        async def __aenter__(self):
            pass

        async def __aexit__(self, kind, error, traceback):
            raise error

    async def work():
        channel = Channel.from_url(mail, interceptors=[RaisingAgain])
        async with channel, channel.request(NOTIFY, Cardinality.UNARY_UNARY, bytes, bytes):
            raise current_call().refuse(Unavailable("nothing was booked"))

    assert (await scene.failure(Service(work), retries=False)).executed is NO


async def test_the_interceptors_own_caller_gets_the_error_as_it_was_raised(scene, mail):
    refusal = REFUSALS["argument"]()
    channel = await scene.enter_async_context(Channel.from_url(mail, interceptors=[before(refusal)]))
    assert await failure_of(channel, Service(nothing, NOTIFY)) is refusal
    assert refusal.executed is NO
