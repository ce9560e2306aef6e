"""Every client survives the end of its event loop, at whichever step of its calls that comes.

The servers run in the test's loop. The client's loops run in another thread, one after the other.
"""

import asyncio
import gc
import logging
import ssl
import threading
import time
from contextlib import ExitStack, aclosing, closing, suppress
from datetime import UTC, datetime
from importlib import import_module
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

from orbit_lite import BalancedChannel, Channel, ConnectionPool, OrbitClient, OrbitNode, Server
from orbit_lite.errors import ConfigurationError, Executed
from orbit_lite.etcd import Etcd
from orbit_lite.model import AddressableReference, Commit, NodeId, TransactionId
from orbit_lite.rpc import PoolConfig, TransportConfig
from orbit_lite.services import GrpcHealthService, GrpcTransactionMessageSender, HealthClient
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
from orbit_proto.orbit.transactions import TransactionMessageResponse, TransactionServiceBase
from tests.helpers.loopback import listening
from tests.helpers.programs import run_python
from tests.node.client.bell import Bell

pytestmark = pytest.mark.pypy

PEM = Path(__file__).parents[2] / "rpc" / "localhost.pem"
NODE = NodeId("n0")
#: A client that took the end of its loop for a failure would wait this long, and its next call would fail.
NEVER = 3600.0
PATIENT = PoolConfig(redial_initial=NEVER, redial_max=NEVER)
WITH_HEALTH = {"healthCheckConfig": {"serviceName": ""}}


class Participant(TransactionServiceBase):
    async def send_transaction_message(self, request):
        return TransactionMessageResponse(True)


def checking(channel):
    return lambda: HealthStub(channel).check(HealthCheckRequest(), timeout=30)


async def close_channel(channel):
    channel.close()
    await channel.wait_closed()


# Each function returns a function that makes a call, one that closes the client, and the client's pool if it has one.


def channel(at):
    client = Channel("127.0.0.1", at.port, redial_initial=NEVER)
    return checking(client), lambda: close_channel(client), None


def channel_with_name_and_tls(at):
    client = Channel("localhost", at.tls_port, ssl=ssl.create_default_context(cafile=PEM), redial_initial=NEVER)
    return checking(client), lambda: close_channel(client), None


def pool(at):
    client = ConnectionPool(pool=PATIENT)
    check = checking(client.channel(at.url))

    async def call():
        client.start_background_tasks()
        await check()

    return call, client.close, client


def overloaded_pool(at):
    config = PoolConfig(soft_stream_limit=1, redial_initial=NEVER, redial_max=NEVER)
    client = ConnectionPool(TransportConfig(max_connections_per_endpoint=2), pool=config)
    admission = client._endpoint(at.url).admission
    admission.limit.overloaded(0.0, time.monotonic() + NEVER, 0)
    admission.limit.value = 2
    admission.is_active = True
    return checking(client.channel(at.url)), client.close, client


def balanced(at):
    client = BalancedChannel([at.url, f"localhost:{at.port}"], pool=ConnectionPool(pool=PATIENT))
    return checking(client), client.pool.close, client.pool


def balanced_with_resolver_and_health(at):
    async def resolve():
        await asyncio.sleep(0)
        return [at.url]

    client = BalancedChannel(resolve, service_config=WITH_HEALTH, pool=ConnectionPool(pool=PATIENT))
    return checking(client), client.pool.close, client.pool


def health(at):
    client = ConnectionPool(pool=PATIENT)
    health = HealthClient(client.channel(at.url))

    async def call():
        async with aclosing(health.watch()) as statuses:
            await anext(statuses)
        async with aclosing(health._statuses("", NEVER)) as statuses:
            await anext(statuses)

    return call, client.close, client


def sender(at):
    class Resolver:
        async def resolve_node(self, _):
            return at.url

        async def resolve_addressable(self, _):
            return NODE

    shared = ConnectionPool(pool=PATIENT)
    client = GrpcTransactionMessageSender(NODE, Resolver(), pool=shared)
    message = Commit(TransactionId("t1", NODE, datetime(2026, 1, 1, tzinfo=UTC)))
    return lambda: client.send_message(AddressableReference.of("Bell", "a"), message), shared.close, shared


def etcd(at):
    client = Etcd(at.url, user="shop", password="secret", timeout=30)

    async def call():
        client._failover.login.reject(client._failover.login.metadata)  # so that concurrent calls share a login
        await client.get("key")

    return call, client.close, client._failover.pool


def orbit_client(at):
    client = OrbitClient(at.url)
    return client.actor(Bell, "a").ring, client.close, None


def balanced_orbit_client(at):
    client = OrbitClient([at.url, at.url.replace("127.0.0.1", "localhost")])
    return client.actor(Bell, "a").ring, client.close, None


def end_by_runner(work):
    return asyncio.run(work)


def end_by_uvloop(work):
    with asyncio.Runner(loop_factory=import_module("uvloop").new_event_loop) as runner:
        return runner.run(work)


def end_by_close(work):
    """Close the loop without cancelling its tasks."""
    loop = asyncio.new_event_loop()
    with closing(loop):
        return loop.run_until_complete(work)


class ForeignLoop(asyncio.SelectorEventLoop):
    """Like the loops of qasync and rloop, it has a `run_forever` of its own."""

    def run_forever(self):
        super().run_forever()


def end_by_foreign_runner(work):
    with asyncio.Runner(loop_factory=ForeignLoop) as runner:
        return runner.run(work)


def end_by_foreign_close(work):
    """Return the tasks that the loop has abandoned."""
    with closing(ForeignLoop()) as loop:
        loop.run_until_complete(work)
        return asyncio.all_tasks(loop)


def end_unnoticed(work):
    """Return the tasks that the loop has abandoned."""
    loop = asyncio.new_event_loop()
    with ExitStack() as stack:
        stack.callback(loop.close)  # the method from before our hook
        loop.run_until_complete(work)
        return asyncio.all_tasks(loop)


async def begin_calls(call, turns):
    """Begin three calls, and return after so many turns of the loop whether they have ended."""
    calls = [asyncio.create_task(call()) for _ in range(3)]
    for task in calls:
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        task._log_destroy_pending = False  # a plain `close` abandons the program's own tasks
    for turn in range(turns):
        # A pause lets the server answer, so that a call takes few turns. It grows, in case the machine is busy.
        time.sleep(0.0002 * 1.1**turn)  # noqa: ASYNC251
        await asyncio.sleep(0)
    return all(task.done() for task in calls)


def assert_nothing_is_counted(pool):
    for known in pool._endpoints.values():
        counts = known.open_calls, known.assignment.dials, known.admission.limit.in_flight, known.stats.dial_failures
        assert counts == (0, 0, 0, 0)
        assert not known.dialer.connections


def end_loops_at_each_step(make_client, end):
    """Return how many steps the calls have."""
    turns, have_ended = 0, False
    while not have_ended:
        call, close, pool = make_client()
        for _ in range(2):  # the client's first loop, and a later one
            have_ended = end(begin_calls(call, turns))
            if pool is not None:
                assert_nothing_is_counted(pool)
            end(asyncio.wait_for(call(), 30))
        end(close())
        turns += 1
    return turns


@pytest.fixture
async def servers():
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(PEM)
    plain = Server([GrpcHealthService(), Participant()])
    secure = Server([GrpcHealthService()])
    async with listening(plain), listening(secure, ssl=context):
        yield SimpleNamespace(port=plain.port, tls_port=secure.port, url=f"http://127.0.0.1:{plain.port}")


@pytest.fixture(
    params=[end_by_runner, end_by_close, end_by_foreign_runner, pytest.param(end_by_uvloop, marks=pytest.mark.slow)]
)
def survives(request, caplog):
    if request.param is end_by_uvloop:
        pytest.importorskip("uvloop")

    async def check(make_client, at):
        turns = await asyncio.to_thread(end_loops_at_each_step, lambda: make_client(at), request.param)
        assert turns > 5
        gc.collect()
        assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == []

    return check


@pytest.mark.parametrize(
    "make_client",
    [
        channel,
        pool,
        *(
            pytest.param(make_client, marks=pytest.mark.slow)
            for make_client in (
                channel_with_name_and_tls,
                overloaded_pool,
                balanced,
                balanced_with_resolver_and_health,
                health,
                sender,
            )
        ),
    ],
)
async def test_a_client_of_a_server_survives(servers, survives, make_client):
    await survives(make_client, servers)


@pytest.mark.slow
async def test_the_client_of_etcd_survives(etcd_url, survives):
    await survives(etcd, SimpleNamespace(url=etcd_url))


@pytest.mark.slow
@pytest.mark.parametrize("make_client", [orbit_client, balanced_orbit_client])
async def test_the_client_of_a_node_survives(survives, make_client):
    async with OrbitNode(port=0, actors=[Bell]) as node:
        await survives(make_client, SimpleNamespace(url=f"http://127.0.0.1:{node.server.port}"))


async def test_a_resolver_is_followed_in_each_loop(servers):
    answers = iter(["127.0.0.1:1", servers.url])
    client = BalancedChannel(lambda: next(answers), pool=ConnectionPool(pool=PoolConfig(resolve_interval=NEVER)))

    async def resolve_and_list():
        client._group.pick_now(time.monotonic())
        await asyncio.sleep(0)
        return [endpoint.port for endpoint in client._group.members]

    for port in 1, servers.port:
        assert await asyncio.to_thread(asyncio.run, resolve_and_list()) == [port]
    await client.pool.close()


@pytest.mark.parametrize("make_client", [channel, pool, balanced])
async def test_a_task_that_the_end_of_the_loop_has_cancelled_may_make_a_last_call(servers, make_client):
    call, close, _ = make_client(servers)
    replies = []

    async def work():
        try:
            await call()
        finally:
            replies.append(await call())

    async def main():
        task = asyncio.create_task(work())
        await asyncio.sleep(0)
        return task

    await asyncio.to_thread(asyncio.run, main())
    assert len(replies) == 1
    await close()


async def test_a_pool_gives_no_call_a_connection_that_was_idle_while_its_loop_rested(servers):
    def invoke_twice():
        client = ConnectionPool(pool=PoolConfig(max_idle=0.05))
        with asyncio.Runner() as runner:
            for _ in range(2):
                runner.run(checking(client.channel(servers.url))())
                time.sleep(0.06)
        return client.stats.endpoints[0].dials

    assert await asyncio.to_thread(invoke_twice) == 2


async def test_a_connection_adds_no_task_to_another_librarys_loop(servers):
    call, _, _ = channel(servers)

    async def count_tasks():
        await call()
        return len(asyncio.all_tasks())

    assert await asyncio.to_thread(end_by_foreign_runner, count_tasks()) == 1


@pytest.mark.parametrize("make_client", [channel, channel_with_name_and_tls])
async def test_another_librarys_loop_leaves_no_socket_of_a_dial_unclosed(servers, make_client, recwarn):
    call, close, _ = make_client(servers)
    for turns in range(16):
        finalize(await asyncio.to_thread(end_by_foreign_close, begin_calls(call, turns)))
    await close()
    gc.collect()
    assert [str(warning.message) for warning in recwarn if warning.category is ResourceWarning] == []


def finalize(tasks):
    """End abandoned tasks as the garbage collector does, but begin at the outermost coroutine.

    CPython 3.11 can crash if it begins at an inner coroutine whose `asyncio.timeout` alone refers to the task.
    """
    for task in tasks:
        with suppress(Exception):  # the collector only prints these
            task.get_coro().close()


def end_loops_unnoticed(port):
    at = SimpleNamespace(port=port, url=f"http://127.0.0.1:{port}")
    clients = channel, pool, overloaded_pool, balanced_with_resolver_and_health
    for make_client, end in product(clients, [end_unnoticed, end_by_foreign_close]):
        call, close, _ = make_client(at)
        abandoned = set()
        for turns in range(20):
            abandoned |= end(begin_calls(call, turns))
            latest = end(asyncio.wait_for(call(), 10))
            finalize(abandoned)
            abandoned = latest
        asyncio.run(close())
        finalize(abandoned)


@pytest.mark.slow
async def test_a_client_survives_a_loop_that_closes_without_our_cleanup(servers, pytestconfig):
    """It has a process of its own, since the garbage collector complains of each abandoned task and socket."""
    find_helpers = f"import sys; sys.path.append({str(pytestconfig.rootpath)!r})"
    program = f"{find_helpers}; import runpy; runpy.run_path({__file__!r})['end_loops_unnoticed']({servers.port})"
    await asyncio.to_thread(run_python, "-P", "-c", program)


@pytest.mark.parametrize("turns", [2, None], ids=["dialling", "connected"])
@pytest.mark.parametrize(
    "make_client", [channel, pool, overloaded_pool, balanced, balanced_with_resolver_and_health, health, sender]
)
async def test_a_second_open_loop_is_refused_and_does_not_disturb_the_first(servers, make_client, turns):
    call, close, _ = make_client(servers)

    def use():
        with asyncio.Runner() as first:
            first.run(call() if turns is None else begin_calls(call, turns))
            for _ in range(6):  # enough to open a circuit breaker
                with pytest.raises(ConfigurationError, match=r"another event loop.*BlockingChannel") as raised:
                    asyncio.run(call())
                assert raised.value.executed is Executed.NO
            first.run(call())
        asyncio.run(call())
        asyncio.run(close())

    await asyncio.to_thread(use)


@pytest.mark.parametrize("make_client", [channel, pool, balanced])
async def test_of_threads_that_begin_together_one_is_served_and_the_others_are_refused(servers, make_client):
    call, close, _ = make_client(servers)
    together = threading.Barrier(3, timeout=40)

    def use():
        with asyncio.Runner() as runner:
            together.wait()
            try:
                runner.run(call())
            except ConfigurationError:
                return "refused"
            finally:
                together.wait()
        return "served"

    assert sorted(await asyncio.gather(*(asyncio.to_thread(use) for _ in range(3)))) == ["refused", "refused", "served"]
    await close()


async def test_an_open_loop_without_a_connection_to_the_server_is_in_nobodys_way(servers):
    client = ConnectionPool()
    call = checking(client.channel(servers.url))
    await call()
    await asyncio.to_thread(asyncio.run, checking(client.channel(f"localhost:{servers.port}"))())
    await client.cleanup_idle_connections(0)
    await client._endpoint(servers.url).dialer.wait_closed()
    await asyncio.to_thread(asyncio.run, call())
    assert client.stats.total_errors == 0
    await client.close()


@pytest.mark.parametrize("kind", ["pool", "balanced", "resolver"])
async def test_a_rare_job_may_leave_its_loops_open_since_it_would_use_no_old_connection(servers, kind):
    client = ConnectionPool(pool=PoolConfig(max_idle=0.05))
    resolved_in = []

    def resolve():
        resolved_in.append(asyncio.get_running_loop())
        return [servers.url]

    target = resolve if kind == "resolver" else [servers.url]
    call = checking(client.channel(servers.url) if kind == "pool" else BalancedChannel(target, pool=client))

    def run_jobs():
        with asyncio.Runner() as first, asyncio.Runner() as second:
            for runner in first, second, first:
                runner.run(call())
                time.sleep(0.06)
            if kind == "resolver":
                assert second.get_loop() in resolved_in
                assert sum(task.get_name() == "resolve" for task in asyncio.all_tasks(first.get_loop())) == 1
        asyncio.run(client.close())

    await asyncio.to_thread(run_jobs)
