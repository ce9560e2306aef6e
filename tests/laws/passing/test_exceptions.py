"""The limits of law 20: who may still say that a call has not run, and how much is logged."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from orbit_lite import BalancedChannel, ConfigurationError, ConnectionPool, Executed, LoadShed, NodeId, grpcio
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import (
    BlockingChannel,
    Cardinality,
    NotFound,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    Unimplemented,
    current_call,
    deadline_scope,
    rpc_error,
)
from tests.laws.passing.scene import NOTIFY, PAY, WAYS, Service, failure_of, nothing, notify, raising, refusing, try_to

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES

# ---------------------------------------------------------------- a handler's own word


@pytest.mark.parametrize(
    ("error", "raised", "refused"),
    [
        (Unauthenticated("no token"), MAYBE, NO),
        (Unimplemented("no receipts"), MAYBE, NO),
        (NotLeader("ask b", leader=NodeId("b")), MAYBE, NO),
        (Unavailable("not now"), MAYBE, NO),
        (Unavailable("not now", metadata={"orbit-executed": "no", "orbit-refused": PAY}), MAYBE, NO),
        (Unavailable("not now", executed=NO), MAYBE, NO),
        (LoadShed("not now"), MAYBE, NO),
        (NotFound("no note"), YES, NO),
        (rpc_error(NotFound.code, "no note", executed=NO), MAYBE, NO),
        (PermissionDenied("no receipt", executed=YES), YES, YES),
        (NotLeader("no receipt", executed=MAYBE), MAYBE, MAYBE),
        (NotFound("no receipt", executed=MAYBE), MAYBE, MAYBE),
    ],
    ids=repr,
)
async def test_a_handlers_own_error_says_no_only_by_refuse(scene, error, raised, refused):
    before = dict(vars(error))
    for work, executed in (raising, raised), (refusing, refused), (raising, raised):
        assert (await scene.failure(Service(work(error)), retries=False)).executed is executed
    assert vars(error) == before


async def test_a_refusal_may_have_the_metadata_of_another_call(scene):
    mail = await scene.mail(refusing(LoadShed("too much mail")))

    async def work():
        try:
            await notify(mail)
        except LoadShed as error:
            raise current_call().refuse(Unavailable("nothing was booked", metadata=error.metadata)) from error

    error = await scene.failure(Service(work), retries=False)
    assert error.executed is NO
    assert [value for name, value in error.metadata if name == "orbit-refused"] == [PAY]


async def test_the_library_never_speaks_for_a_handler(scene):
    """The error for a reply that is too large has `executed` NO, since the same function frames requests."""
    payments = Service(nothing)

    async def serve(call):
        await call.send_message(bytes(50_000_000))

    payments.serve = serve
    assert (await scene.failure(payments)).executed is MAYBE


async def test_a_handler_of_the_drop_in_may_copy_trailers(scene):
    mail = await scene.serve(Service(refusing(LoadShed("too much mail")), NOTIFY))
    channel = await scene.enter_async_context(grpcio.aio.insecure_channel(mail.removeprefix("http://")))

    async def pay(request, context):
        try:
            await channel.unary_unary(NOTIFY)(b"")
        except grpcio.aio.AioRpcError as error:
            await context.abort(error.code(), error.details(), tuple(error.trailing_metadata()))

    handlers = {"Pay": grpcio.unary_unary_rpc_method_handler(pay)}
    server = grpcio.aio.server(handlers=[grpcio.method_handlers_generic_handler("shop.Payments", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    scene.push_async_callback(server.stop, None)
    error = await failure_of(await scene.channel(f"127.0.0.1:{port}"), Service(nothing))
    assert isinstance(error, LoadShed)
    assert error.executed is MAYBE


# ---------------------------------------------------------------- guards, and a node's services


@pytest.mark.parametrize("waits", [True, False])
async def test_a_guard_passes_a_refusal_as_not_executed(scene, caplog, waits):
    login = await scene.mail(refusing(Unauthenticated("the token has expired")))
    refusal = await failure_of(login, Service(nothing, NOTIFY))

    def guard(call):
        if waits:
            return notify(login)
        raise refusal

    assert (await scene.failure(Service(nothing), guard=guard)).executed is NO
    assert not caplog.records


@pytest.mark.parametrize(("path", "executed"), [("/orbit.lite.Example/Forward", NO), ("/orbit.shop.Orders/Pay", MAYBE)])
async def test_only_a_nodes_service_forwards_a_refusal(scene, path, executed):
    home = await scene.mail(refusing(Unauthenticated("not a member")))
    assert (await scene.failure(Service(lambda: notify(home), path))).executed is executed


# ---------------------------------------------------------------- a command of Raft


@pytest.mark.parametrize("refuses", [False, True])
@pytest.mark.parametrize("step", ["propose", "read"])
@pytest.mark.parametrize("way", WAYS)
async def test_not_leader_means_not_executed_only_by_refuse(scene, way, step, refuses):
    stopped = await scene.stopped_member()

    async def work():
        with deadline_scope(None):
            try:
                await (stopped.read() if step == "read" else stopped.propose("total", b"1"))
            except NotLeader as error:
                raise (current_call().refuse(error) if refuses else error) from None

    error = await scene.failure(Service(work, way=way), retries=False)
    assert isinstance(error, NotLeader if refuses else Unavailable)
    assert error.executed is (NO if refuses else MAYBE)


async def by_channel(scene, url):
    await notify(await scene.channel(url))


async def by_request(scene, url):
    async with (await scene.channel(url)).request(NOTIFY, Cardinality.UNARY_UNARY, bytes, bytes) as call:
        await call.send_message(b"")
        await call.recv_message()


async def by_pool(scene, url):
    async with ConnectionPool() as pool:
        await notify(pool.channel(url))


async def by_balancer(scene, url):
    async with BalancedChannel(url) as channel:
        await notify(channel)


async def by_blocking_channel(scene, url):
    def call():
        with BlockingChannel.from_url(url) as channel:
            channel.unary_unary(NOTIFY)(b"")

    await asyncio.to_thread(call)


async def by_drop_in(scene, url):
    def call():
        with grpcio.insecure_channel(url.removeprefix("http://")) as channel:
            channel.unary_unary(NOTIFY)(b"")

    await asyncio.to_thread(call)


async def by_aio(scene, url):
    async with grpcio.aio.insecure_channel(url.removeprefix("http://")) as channel:
        await channel.unary_unary(NOTIFY)(b"")


CLIENTS = [by_channel, by_request, by_pool, by_balancer, by_blocking_channel]


@pytest.mark.parametrize("client", [*CLIENTS, by_drop_in, by_aio])
async def test_not_leader_after_a_call_means_maybe(scene, client):
    stopped = await scene.stopped_member()
    url = await scene.serve(Service(nothing, NOTIFY))

    async def work():
        await asyncio.create_task(client(scene, url))
        await stopped.propose("total", b"1")

    error = await scene.failure(Service(work))
    assert isinstance(error, Unavailable)
    assert error.executed is MAYBE


async def test_not_leader_beside_another_command_means_maybe(scene):
    stopped = await scene.stopped_member()
    (running,) = await scene.members(["other"])
    payments = Service(lambda: asyncio.gather(stopped.propose("total", b"1"), running.propose("total", b"1")))
    assert (await scene.failure(payments)).executed is MAYBE


async def test_not_leader_from_a_task_outside_the_call_means_maybe(scene):
    stopped = await scene.stopped_member()
    batch = asyncio.create_task(stopped.propose("total", b"1"))
    assert (await scene.failure(Service(lambda: batch))).executed is MAYBE


async def test_a_call_of_an_interceptor_is_work(scene):
    stopped = await scene.stopped_member()
    audit = await scene.mail(nothing)

    @asynccontextmanager
    async def record(call):
        await notify(audit)
        yield

    payments = Service(lambda: stopped.propose("total", b"1"))
    assert (await scene.failure(payments, interceptors=[record])).executed is MAYBE


# ---------------------------------------------------------------- the log


@pytest.mark.parametrize("client", CLIENTS)
async def test_the_log_names_the_dead_dependency_of_each_client(scene, caplog, client):
    url = scene.closed_port()
    await scene.failure(Service(lambda: client(scene, url)))
    assert any(PAY in line and NOTIFY in line and url in line for line in caplog.messages), caplog.messages


async def test_a_wrong_setting_is_logged(scene, caplog):
    await scene.failure(Service(raising(ConfigurationError("no rate for postgres://ann:sesame@db/shop"))))
    assert caplog.messages == [f"{PAY} fails: ConfigurationError: no rate for postgres://ann:[redacted]@db/shop"]


@pytest.mark.slow
async def test_a_thousand_failures_log_few_lines(scene, caplog):
    dead = await scene.channel(scene.closed_port())
    payments = Service(lambda: notify(dead))
    channel = await scene.channel(await scene.serve(payments))
    loop = asyncio.get_running_loop()
    began = loop.time()
    await asyncio.gather(*[try_to(channel.unary_unary(PAY, b"", bytes)) for _ in range(1000)])
    windows = 1 + (loop.time() - began) // 10
    assert 1 <= sum(PAY in line for line in caplog.messages) <= 10 * windows
