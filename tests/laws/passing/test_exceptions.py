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
    deadline_scope,
    rpc_error,
)
from tests.laws.passing.scene import NOTIFY, PAY, WAYS, Service, failure_of, nothing, notify, raising, try_to

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES

# ---------------------------------------------------------------- a handler's own word


@pytest.mark.parametrize(
    ("error", "executed"),
    [
        (Unauthenticated("no token"), NO),
        (NotLeader("ask b", leader=NodeId("b")), NO),
        (Unavailable("not now", metadata={"orbit-executed": "no"}), NO),
        (Unavailable("not now", executed=NO), NO),
        (LoadShed("not now", executed=NO), NO),
        (rpc_error(NotFound.code, "no note", executed=NO), NO),
        (PermissionDenied("no receipt", executed=YES), YES),
        (NotLeader("no receipt", executed=MAYBE), MAYBE),
        (NotFound("no receipt", executed=MAYBE), MAYBE),
    ],
    ids=repr,
)
async def test_what_a_handler_raises_itself_is_its_own_word(scene, error, executed):
    mail = await scene.mail(raising(LoadShed("too much mail", executed=NO)))

    async def work():
        await try_to(notify(mail))
        raise error

    assert (await scene.failure(Service(work), retries=False)).executed is executed


async def test_executed_counts_more_than_copied_metadata(scene):
    mail = await scene.mail(raising(LoadShed("too much mail", executed=NO)))

    async def work():
        try:
            await notify(mail)
        except LoadShed as error:
            raise Unavailable("nothing was booked", metadata=error.metadata, executed=NO) from error

    assert (await scene.failure(Service(work), retries=False)).executed is NO


async def test_the_library_never_speaks_for_a_handler(scene):
    """The error for a reply that is too large has `executed` NO, since the same function frames requests."""
    payments = Service(nothing)

    async def serve(call):
        await call.send_message(bytes(50_000_000))

    payments.serve = serve
    assert (await scene.failure(payments)).executed is MAYBE


async def test_a_handler_of_the_drop_in_may_copy_trailers(scene):
    mail = await scene.serve(Service(raising(LoadShed("too much mail", executed=NO)), NOTIFY))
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
    login = await scene.mail(raising(Unauthenticated("the token has expired")))
    refusal = await failure_of(login, Service(nothing, NOTIFY))

    def guard(call):
        if waits:
            return notify(login)
        raise refusal

    assert (await scene.failure(Service(nothing), guard=guard)).executed is NO
    assert not caplog.records


@pytest.mark.parametrize(("path", "executed"), [("/orbit.lite.Example/Forward", NO), ("/orbit.shop.Orders/Pay", MAYBE)])
async def test_only_a_nodes_service_forwards_a_refusal(scene, path, executed):
    home = await scene.mail(raising(Unauthenticated("not a member")))
    assert (await scene.failure(Service(lambda: notify(home), path))).executed is executed


# ---------------------------------------------------------------- the first command


@pytest.mark.parametrize("steps", [["propose"], ["read"], ["read elsewhere", "propose"]], ids=", ".join)
@pytest.mark.parametrize("way", WAYS)
async def test_not_leader_before_any_work_means_not_executed(scene, way, steps):
    stopped = await scene.stopped_member()
    (running,) = await scene.members(["other"])
    work = {"propose": lambda: stopped.propose("total", b"1"), "read": stopped.read, "read elsewhere": running.read}

    async def take_steps():
        with deadline_scope(None):
            for step in steps:
                await work[step]()

    error = await scene.failure(Service(take_steps, way=way), retries=False)
    assert isinstance(error, NotLeader)
    assert error.executed is NO


async def test_a_call_of_a_guard_is_no_work_of_the_handler(scene):
    stopped = await scene.stopped_member()
    login = await scene.mail(nothing)
    payments = Service(lambda: stopped.propose("total", b"1"))
    assert (await scene.failure(payments, retries=False, guard=lambda _: notify(login))).executed is NO


async def test_a_request_of_raft_is_no_work_of_the_handler(scene):
    """A follower asks the leader for its read, in a task that the handler's task has started."""
    stopped = await scene.stopped_member()
    members = await scene.members("ab")

    async def work():
        for member in members:
            await member.read()
        await stopped.propose("total", b"1")

    assert (await scene.failure(Service(work), retries=False)).executed is NO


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


async def test_a_thousand_failures_log_few_lines(scene, caplog):
    dead = await scene.channel(scene.closed_port())
    payments = Service(lambda: notify(dead))
    channel = await scene.channel(await scene.serve(payments))
    loop = asyncio.get_running_loop()
    began = loop.time()
    await asyncio.gather(*[try_to(channel.unary_unary(PAY, b"", bytes)) for _ in range(1000)])
    windows = 1 + (loop.time() - began) // 10
    assert 1 <= sum(PAY in line for line in caplog.messages) <= 10 * windows


@pytest.mark.parametrize("first", ["propose", "read"])
async def test_a_refusal_that_the_handler_has_caught_is_no_work(scene, first):
    stopped = await scene.stopped_member()

    async def work():
        await try_to(stopped.read() if first == "read" else stopped.propose("total", b"1"))
        await stopped.propose("total", b"1")

    assert (await scene.failure(Service(work), retries=False)).executed is NO
