"""A verdict belongs to its call: once a handler has begun, only `refuse` says that the call has not run."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

import grpclib.server
import pytest
from grpclib.const import Status as GrpclibStatus
from grpclib.events import RecvRequest, listen

from orbit_lite import (
    AddressableNotFound,
    ConnectionPool,
    Executed,
    LoadShed,
    NetworkError,
    NodeId,
    OrbitClient,
    OrbitConnectionService,
    OrbitError,
    Server,
    grpcio,
)
from orbit_lite.errors import ClusterError, DrainingError
from orbit_lite.raft import NotLeader, ProposalLost
from orbit_lite.rpc import PermissionDenied, Unauthenticated, Unavailable, current_call, in_thread, status_of
from tests.helpers.loopback import listening
from tests.laws.passing.clients import CLIENTS, RETRYING, by_channel, by_pool
from tests.laws.passing.scene import NOTIFY, PAY, WAYS, Service, failure_of, nothing, notify, raising, refusing

NO, MAYBE = Executed.NO, Executed.MAYBE

# ---------------------------------------------------------------- every client, and every way of serving


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("way", WAYS)
async def test_a_refusal_is_repeated_and_the_same_error_without_refuse_is_not(scene, way, client):
    shared = Unavailable("not now", executed=NO)
    works = [refusing(shared), raising(shared)]

    async def work():
        await works.pop(0)()

    payments = Service(work, way=way)
    url = await scene.serve(payments)
    if client not in RETRYING:
        refusal = await client(scene, url, payments)
        assert (refusal.executed, dict(refusal.metadata)["orbit-refused"]) == (NO, PAY)
    error = await client(scene, url, payments)
    assert (error.executed, payments.runs) == (MAYBE, 2)
    assert "orbit-refused" not in dict(error.metadata)


async def test_a_refusal_does_not_speak_for_a_concurrent_call_that_raises_the_same_error(scene):
    shared, both = Unavailable("not now"), asyncio.Barrier(2)

    async def work():
        if payments.runs == 1:
            current_call().refuse(shared)
        await both.wait()
        raise shared

    payments = Service(work)
    channel = await scene.channel(await scene.serve(payments))
    errors = await asyncio.gather(failure_of(channel, payments), failure_of(channel, payments))
    assert {error.executed for error in errors} == {NO, MAYBE}


async def test_a_handler_in_a_thread_refuses_there(scene):
    @in_thread
    def work():
        raise current_call().refuse(Unavailable("not now"))

    assert (await scene.failure(Service(work), retries=False)).executed is NO


@pytest.mark.parametrize(("work", "executed"), [(refusing, NO), (raising, MAYBE)])
async def test_a_listener_of_grpclib_changes_nothing(scene, work, executed):
    async def hear(event):
        pass

    payments = Service(work(PermissionDenied("no receipt")))
    server = await scene.enter_async_context(Server([payments]))
    listen(server, RecvRequest, hear)
    await server.start("127.0.0.1", 0)
    assert (await by_channel(scene, f"127.0.0.1:{server.port}", payments)).executed is executed


# ---------------------------------------------------------------- what `refuse` does not cover


async def test_a_refusal_that_is_not_raised_says_nothing(scene):
    async def work():
        with suppress(Unavailable):
            raise current_call().refuse(Unavailable("not now"))
        raise Unauthenticated("booked, but the token has expired")

    assert (await scene.failure(Service(work))).executed is MAYBE


@pytest.mark.parametrize(("inner", "executed"), [(refusing, NO), (raising, MAYBE)])
async def test_the_error_of_an_inner_call_refuses_only_if_that_call_has_not_run(scene, inner, executed):
    mail = await scene.mail(inner(Unavailable("not now")))

    async def work():
        try:
            await notify(mail)
        except OrbitError as error:
            raise current_call().refuse(error) from None

    assert (await scene.failure(Service(work), retries=False)).executed is executed


async def test_a_lost_proposal_refuses_nothing(scene):
    leader, follower = sorted(await scene.members("ab"), key=lambda member: not member.is_leader)
    await follower.stop()

    async def work():
        with pytest.raises(ProposalLost) as lost:
            await leader.propose("total", b"1", timeout=0.05)
        raise current_call().refuse(lost.value)

    assert (await scene.failure(Service(work))).executed is not NO


async def test_refuse_takes_only_an_orbit_error(scene):
    async def work():
        with pytest.raises(TypeError, match="error: must be an instance of OrbitError, not ValueError"):
            current_call().refuse(ValueError("no"))

    assert await (await scene.channel(await scene.serve(Service(work)))).unary_unary(PAY, b"", bytes) == b"done"


# ---------------------------------------------------------------- a server's interceptors


@asynccontextmanager
async def denying(call):
    raise Unauthenticated("no token")
    yield


@asynccontextmanager
async def refusing_all(call):
    raise current_call().refuse(Unauthenticated("no token"))
    yield


@asynccontextmanager
async def observing(call):
    try:
        yield
    except OrbitError as error:
        status_of(error)
        raise


@asynccontextmanager
async def replacing(call):
    try:
        yield
    except OrbitError as error:
        raise Unavailable("no receipt", metadata=status_of(error).metadata) from error


@asynccontextmanager
async def sending_a_copy(call):
    try:
        yield
    except OrbitError as error:
        reply = status_of(error)
        await call.send_trailing_metadata(status=reply.status, metadata=reply.metadata)


@pytest.mark.parametrize(
    ("interceptor", "executed"),
    [(denying, MAYBE), (refusing_all, NO), (observing, NO), (replacing, MAYBE), (sending_a_copy, MAYBE)],
)
@pytest.mark.parametrize("way", ["server", "asgi"])
async def test_an_interceptor_follows_the_rule_of_a_handler(scene, way, interceptor, executed):
    payments = Service(refusing(Unavailable("not now")), way=way)
    assert (await scene.failure(payments, retries=False, interceptors=[interceptor])).executed is executed


@asynccontextmanager
async def auditing(call):
    try:
        yield
    finally:
        raise Unauthenticated("the token for the audit log has expired")


@pytest.mark.parametrize(
    ("work", "interceptor", "executed"),
    [
        (nothing, auditing, MAYBE),
        (raising(ProposalLost("no majority")), auditing, MAYBE),
        (raising(NotLeader("not here")), observing, NO),
    ],
    ids=["after its work", "after its failure", "around its refusal"],
)
async def test_an_interceptor_cannot_take_back_the_work_of_a_members_service(scene, work, interceptor, executed):
    """A follower proposes a command again if the leader says NO."""
    proposals = Service(work, "/orbit.lite.RaftPeer/Propose")
    assert (await scene.failure(proposals, retries=False, interceptors=[interceptor])).executed is executed


# ---------------------------------------------------------------- other servers


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize(
    ("status", "trailers", "executed"),
    [
        ("PERMISSION_DENIED", {}, MAYBE),
        ("UNAUTHENTICATED", {}, MAYBE),
        ("UNIMPLEMENTED", {}, NO),
        ("UNAVAILABLE", {"orbit-executed": "no", "orbit-refused": NOTIFY}, MAYBE),
        ("UNAVAILABLE", {"orbit-executed": "no", "orbit-refused": "Pay"}, MAYBE),
        ("ABORTED", {"orbit-executed": "no", "orbit-refused": f"/v2{PAY}"}, NO),
        ("ABORTED", {"orbit-executed": "no"}, NO),
    ],
    ids=["denied", "no token", "no method", "copied trailers", "a part of the name", "a prefix", "an earlier release"],
)
async def test_a_caller_believes_only_a_no_about_its_own_method(scene, client, status, trailers, executed):
    async def serve(stream):
        payments.runs += 1
        await stream.send_trailing_metadata(status=GrpclibStatus[status], metadata=trailers)

    payments, bound = Service(nothing), scene.listening_socket()
    payments.serve = serve
    server = grpclib.server.Server([payments])
    await server.start(sock=bound)
    scene.push_async_callback(server.wait_closed)
    scene.callback(server.close)
    error = await client(scene, f"http://127.0.0.1:{bound.getsockname()[1]}", payments)
    assert (error.code.name, error.executed, payments.runs) == (status, executed, 1)


@pytest.mark.parametrize("status", ["PERMISSION_DENIED", "UNIMPLEMENTED", "UNAVAILABLE"])
async def test_a_handler_of_the_drop_in_cannot_say_no_by_its_trailers(scene, status):
    async def pay(request, context):
        await context.abort(grpcio.StatusCode[status], "booked", (("orbit-executed", "no"), ("orbit-refused", PAY)))

    handlers = {"Pay": grpcio.unary_unary_rpc_method_handler(pay)}
    server = grpcio.aio.server(handlers=[grpcio.method_handlers_generic_handler("shop.Payments", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    scene.push_async_callback(server.stop, None)
    assert (await by_pool(scene, f"127.0.0.1:{port}", Service(nothing))).executed is MAYBE


# ---------------------------------------------------------------- pool.call


async def test_the_function_of_a_pool_runs_once_and_each_of_its_calls_is_retried(scene):
    payments, mail = Service(nothing), Service(refusing(LoadShed("too much mail")), NOTIFY)
    server = await scene.enter_async_context(listening(Server([payments, mail])))

    async def pay_and_notify(channel):
        await channel.unary_unary(PAY, b"", bytes)
        await notify(channel)

    pool = await scene.enter_async_context(ConnectionPool())
    with pytest.raises(LoadShed) as raised:
        await pool.call(f"127.0.0.1:{server.port}", pay_and_notify)
    assert (raised.value.executed, payments.runs) == (MAYBE, 1)
    assert mail.runs > 1


async def test_the_function_of_a_pool_may_raise_an_error_with_slots(scene):
    @dataclass(slots=True)
    class Full(ClusterError):
        left: int

    async def work(channel):
        raise Full(3)

    pool = await scene.enter_async_context(ConnectionPool())
    with pytest.raises(Full) as raised:
        await pool.call("127.0.0.1:1", work)
    assert (raised.value.left, raised.value.executed) == (3, MAYBE)


# ---------------------------------------------------------------- the connection service


class Orders:
    """A handler of invocations, which awaits `work(method)`."""

    def __init__(self, work):
        self.work = work
        self.runs = 0

    async def handle(self, request, *, source, attempts=0, timeout=None):
        self.runs += 1
        return json.dumps(await self.work(request.method))

    async def actor(self, scene):
        server = await scene.enter_async_context(listening(Server([OrbitConnectionService(NodeId("shop"), self)])))
        client = await scene.enter_async_context(OrbitClient(f"http://127.0.0.1:{server.port}"))
        return client.actor("Orders", "77")


async def error_of(invocation):
    with pytest.raises(OrbitError) as raised:
        await invocation
    return raised.value


@pytest.mark.parametrize(
    "error", [DrainingError("going"), ClusterError("no"), AddressableNotFound("Orders:77")], ids=repr
)
async def test_an_invocations_error_keeps_its_kind_and_is_not_repeated(scene, error):
    orders = Orders(lambda _: raising(error)())
    told = await error_of((await orders.actor(scene)).invoke("book"))
    assert (type(told), told.message, told.executed, orders.runs) == (type(error), error.message, MAYBE, 1)
    assert error.executed is NO


@pytest.mark.parametrize("kind", [DrainingError, NetworkError])
async def test_a_refused_invocation_is_repeated(scene, kind):
    works = [refusing(kind("not now")), partial(asyncio.sleep, 0, "booked")]
    orders = Orders(lambda _: works.pop(0)())
    assert await (await orders.actor(scene)).invoke("book") == "booked"


async def test_each_invocation_of_a_stream_has_its_own_verdict(scene):
    shared, both = ClusterError("no"), asyncio.Barrier(2)

    async def work(method):
        if method == "refuse":
            current_call().refuse(shared)
        await both.wait()
        raise shared

    actor = await Orders(work).actor(scene)
    errors = await asyncio.gather(error_of(actor.invoke("refuse")), error_of(actor.invoke("fail")))
    assert [error.executed for error in errors] == [NO, MAYBE]
