"""Each option of a client works on every client, against a real server."""

import asyncio
import re
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from orbit_lite import BreakerOpen, ConfigurationError, ConnectError, Executed, OrbitError, rpc
from orbit_lite.rpc.client import options
from orbit_lite.rpc.tracing import CallTracing
from tests.helpers.loopback import closed_port
from tests.helpers.tls import server_context, trusting
from tests.laws.options.scene import BALANCING, CLIENTS, KINDS, RETRYING, Recorder, balanced, reserved

ROOT = Path(__file__).parents[3]
NO_RETRIES = rpc.TransportConfig(retry_attempts=0)
SOME_KINDS = ["unary_unary", "stream_stream"]

every_client = pytest.mark.parametrize("client", CLIENTS)


@pytest.fixture
async def server():
    async with Recorder() as recorder:
        await recorder.start()
        yield recorder


@pytest.fixture
async def secure():
    """A server whose certificate is for `localhost`. Its `address` has the IP address instead."""
    async with Recorder() as recorder:
        await recorder.start(ssl=server_context())
        yield recorder


def test_each_option_has_its_law_here_and_its_row_in_the_reference():
    page = (ROOT / "docs/reference/channels.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| `(\w+)` \|", page.partition("## Options")[2].partition("\n## ")[0], re.MULTILINE)
    names = {*options.ChannelOptions.__annotations__, *options.BlockingOptions.__annotations__}
    assert sorted(rows) == sorted(names), (
        "give each option of orbit_lite/rpc/client/options.py one row under 'Options' in docs/reference/channels.md; "
        f"add {sorted(names - set(rows))}, and remove {sorted(set(rows) - names)}"
    )
    for name in [*options.ClientOptions.__annotations__, "config", "retry", "breaker", "pool"]:
        assert any(law.startswith(f"test_{name}_") for law in globals()), (
            f"add `test_{name}_…` to this file, and let it try the option on every client"
        )


@every_client
async def test_an_unknown_option_is_refused(client, server):
    with pytest.raises(TypeError, match="unexpected keyword argument 'timeout'"):
        await client(server, server.address, timeout=1)
    with pytest.raises(TypeError, match=r"'sll' \(did you mean ssl\?\)"):
        await client(server, server.address, sll=True)


@every_client
async def test_ssl_verifies_the_server(client, secure):
    assert await secure.call(await client(secure, f"localhost:{secure.server.port}", ssl=trusting())) == b"word"
    with pytest.raises(ConnectError, match="certificate"):
        await secure.call(await client(secure, f"localhost:{secure.server.port}", ssl=True, config=NO_RETRIES))


@every_client
async def test_server_hostname_is_the_name_that_is_verified(client, secure):
    assert await secure.call(await client(secure, secure.address, ssl=trusting(), server_hostname="localhost"))
    wrong = await client(secure, secure.address, ssl=trusting(), server_hostname="other.test", config=NO_RETRIES)
    with pytest.raises(ConnectError, match=r"not valid for 'other\.test'"):
        await secure.call(wrong)
    assert secure.authorities == [secure.address]


@every_client
async def test_server_hostname_is_refused_without_ssl(client, server):
    with pytest.raises(ValueError, match="server_hostname"):
        await client(server, server.address, server_hostname="localhost")


@every_client
async def test_authority_is_named_in_requests_and_verified(client, secure):
    channel = await client(secure, secure.address, ssl=trusting(), authority="localhost:1")
    for kind in SOME_KINDS:
        await secure.call(channel, kind)
    assert secure.authorities == ["localhost:1"] * 2
    wrong = await client(secure, secure.address, ssl=trusting(), authority="other.test", config=NO_RETRIES)
    with pytest.raises(ConnectError, match=r"not valid for 'other\.test'"):
        await secure.call(wrong)


@every_client
async def test_metadata_is_sent_even_if_it_was_a_generator(client, server):
    channel = await client(server, server.address, metadata=(pair for pair in [("x-tenant", "acme")]))
    for kind in SOME_KINDS:
        await server.call(channel, kind)
    assert [seen.getall("x-tenant") for seen in server.seen] == [["acme"]] * 2


@asynccontextmanager
async def relay(port, *, is_proxy):
    """Yield the port of a relay to `port`, and all bytes that it has got from clients."""
    received = bytearray()
    tasks = []

    async def copy(reader, writer, seen):
        try:
            while data := await reader.read(65536):
                seen += data
                writer.write(data)
        finally:
            writer.close()

    async def accept(reader, writer):
        if is_proxy:
            received.extend(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        tasks.append(asyncio.create_task(copy(reader, far_writer, received)))
        tasks.append(asyncio.create_task(copy(far_reader, writer, bytearray())))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as listener:
        try:
            yield listener.sockets[0].getsockname()[1], received
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


@every_client
async def test_compression_shrinks_requests(client, server):
    async with relay(server.server.port, is_proxy=False) as (port, received):
        channel = await client(server, f"127.0.0.1:{port}", compression="gzip")
        for kind in SOME_KINDS:
            assert await server.call(channel, kind, bytes(50_000)) == bytes(50_000)
    assert len(received) < 5_000


@every_client
async def test_proxy_carries_the_connection(client, server):
    async with relay(server.server.port, is_proxy=True) as (port, received):
        assert await server.call(await client(server, server.address, proxy=f"http://127.0.0.1:{port}")) == b"word"
    assert received.startswith(f"CONNECT {server.address} ".encode())


@pytest.mark.parametrize("client", [client for client in CLIENTS if client is not reserved])
async def test_interceptors_run_once_around_each_call(client, server):
    paths = []

    @asynccontextmanager
    async def note(call):
        paths.append(call.method.path)
        yield

    channel = await client(server, server.address, interceptors=iter([note]))
    for kind in KINDS:
        await server.call(channel, kind)
    assert paths == list(server.paths.values())


@every_client
async def test_tracing_sends_the_calls_span(client, server, spans):
    channel = await client(server, server.address, tracing=CallTracing(1.0))
    for kind in SOME_KINDS:
        await server.call(channel, kind)
    assert ["traceparent" in seen for seen in server.seen] == [True, True]
    assert [span.kind.name for span in spans.get_finished_spans()].count("CLIENT") == 2


@pytest.mark.parametrize("kind", SOME_KINDS)
@every_client
async def test_wait_for_ready_outlasts_a_server_that_is_down(client, kind):
    async with Recorder() as server:
        port = server.enter_context(closed_port())  # it refuses connections until the server listens there
        address = f"127.0.0.1:{port.getsockname()[1]}"
        with pytest.raises(ConnectError):
            await server.call(await client(server, address, config=NO_RETRIES), kind, timeout=60)

        channel = await client(server, address, config=NO_RETRIES, wait_for_ready=True)
        waiting = [asyncio.ensure_future(server.call(channel, kind, timeout=60)) for _ in range(2)]
        with pytest.raises(rpc.DeadlineExceeded) as caught:
            await server.call(channel, kind, timeout=0.1)
        assert caught.value.executed is Executed.NO
        await server.start(sock=port)
        assert await asyncio.gather(*waiting) == [b"word"] * 2


@every_client
async def test_wait_for_ready_ends_when_the_client_closes(client):
    with closed_port() as port:
        async with Recorder() as server:
            channel = await client(server, f"127.0.0.1:{port.getsockname()[1]}", wait_for_ready=True)
            waiting = [asyncio.ensure_future(server.call(channel, timeout=600)) for _ in range(2)]
            with pytest.raises(rpc.DeadlineExceeded):
                await server.call(channel, timeout=0.1)
        for call in waiting:
            with pytest.raises((ConnectError, rpc.Cancelled), match="closed"):
                await call


@pytest.mark.parametrize("client", RETRYING)
async def test_wait_for_ready_outlasts_an_open_breaker(client, server):
    breaker = rpc.BreakerConfig(failures=1, open_time=0.1)
    channel = await client(server, server.address, config=NO_RETRIES, breaker=breaker, wait_for_ready=True)
    server.failures = 1
    with pytest.raises(rpc.Unavailable):
        await server.call(channel)
    assert await server.call(channel) == b"word"


async def test_wait_for_ready_of_a_pool_ties_no_balanced_call_to_a_server_that_has_stopped(server):
    async with Recorder() as stopped, rpc.ConnectionPool(wait_for_ready=True) as pool:
        await stopped.start()
        channel = rpc.BalancedChannel([stopped.address, server.address], pool=pool, policy="pick_first")
        picked = await channel.pick()
        await stopped.server.close()
        assert await server.call(channel, timeout=20) == b"word"
        if picked.endpoint.port == stopped.port:  # unless this machine was too busy to connect in time
            with pytest.raises(ConnectError):
                await server.call(picked, timeout=20)


@pytest.mark.parametrize("kind", SOME_KINDS)
@every_client
async def test_config_limits_messages_and_the_error_names_the_setting(client, server, kind):
    for setting, config in [
        ("max_send_size", rpc.TransportConfig(max_send_size=10)),
        ("receiver's max_message_size", rpc.TransportConfig(max_send_size=1000, max_message_size=10)),
    ]:
        channel = await client(server, server.address, config=config)
        assert await server.call(channel, kind, bytes(10))
        with pytest.raises(OrbitError) as caught:
            await server.call(channel, kind, bytes(11))
        assert re.search(setting, f"{caught.value} {caught.value.__cause__}")


def for_all(**rules):
    return {"methodConfig": [{"name": [{}], **rules}]}


@pytest.mark.parametrize("kind", ["unary_unary", "unary_stream", "stream_unary"])
@pytest.mark.parametrize("field", ["maxRequestMessageBytes", "maxResponseMessageBytes"])
@pytest.mark.parametrize("client", BALANCING)
async def test_an_error_names_the_lower_limit_of_the_service_config_and_the_config(client, server, field, kind):
    config = rpc.TransportConfig(max_message_size=20, max_send_size=20 if "Request" in field else 1000)
    for limit, named, unnamed in (10, field, "max_"), (30, "max_", field):
        channel = await client(server, server.address, config=config, service_config=for_all(**{field: limit}))
        with pytest.raises(rpc.ResourceExhausted, match=named) as caught:
            await server.call(channel, kind, bytes(25))
        assert unnamed not in str(caught.value)


async def test_a_servers_limit_is_not_blamed_on_the_service_config():
    async with Recorder() as server:
        await server.start(config=rpc.ServerConfig(max_message_size=10))
        channel = await balanced(server, server.address, service_config=for_all(maxResponseMessageBytes=100))
        with pytest.raises(rpc.ResourceExhausted, match="max_message_size"):
            await server.call(channel, request=bytes(11))


class Stalling(Recorder):
    async def answer(self, call):
        await asyncio.Event().wait()


@pytest.mark.parametrize("kind", SOME_KINDS)
@pytest.mark.parametrize("client", BALANCING)
async def test_an_error_names_the_timeout_of_the_service_config_if_that_has_expired(client, kind):
    async with Stalling() as server:
        await server.start()
        channel = await client(server, server.address, service_config=for_all(timeout="0.05s"))
        for timeout, is_named in (60, True), (0.01, False):
            with pytest.raises(rpc.DeadlineExceeded) as caught:
                await server.call(channel, kind, timeout=timeout)
            assert any("service config" in note for note in getattr(caught.value, "__notes__", ())) is is_named


def names_request_timeout(error):
    return sum("`request_timeout` of 0.05 s" in note for note in getattr(error, "__notes__", ())) == 1


@pytest.mark.parametrize("attempt_timeout", [None, 30])
@every_client
async def test_an_error_names_request_timeout_if_that_has_expired(client, attempt_timeout):
    async def by_request(channel, **options):  # as betterproto's stubs call
        async with channel.request(path, KINDS["unary_unary"], bytes, bytes, **options) as call:
            await call.send_message(b"word", end=True)
            await call.recv_message()

    async with Stalling() as server:
        await server.start()
        path = server.paths["unary_unary"]
        config = rpc.TransportConfig(request_timeout=0.05, attempt_timeout=attempt_timeout)
        channel = await client(server, server.address, config=config)
        for call in [server.call] if isinstance(channel, rpc.BlockingChannel) else [server.call, by_request]:
            for timeout in None, 0.01, 0.06:
                with pytest.raises(rpc.DeadlineExceeded) as caught:
                    await call(channel, timeout=timeout)
                assert names_request_timeout(caught.value) is (timeout is None)


@every_client
async def test_an_inherited_deadline_is_not_blamed_on_request_timeout(client):
    async with Stalling() as server:
        await server.start()
        channel = await client(server, server.address)
        with pytest.raises(rpc.DeadlineExceeded) as caught, rpc.deadline_scope(rpc.Deadline.after(0.02)):
            await server.call(channel)
        assert not any("`request_timeout` of" in note for note in getattr(caught.value, "__notes__", ()))


@pytest.mark.parametrize("idempotent", [False, True])
async def test_an_error_of_a_pools_function_names_request_timeout(idempotent):
    async with Stalling() as server, rpc.ConnectionPool(rpc.TransportConfig(request_timeout=0.05)) as pool:
        await server.start()
        with pytest.raises(rpc.DeadlineExceeded) as caught:
            await pool.call(server.address, lambda channel: server.call(channel, timeout=60), idempotent=idempotent)
        assert names_request_timeout(caught.value)


@pytest.mark.parametrize("client", RETRYING)
async def test_retry_names_the_idempotent_methods(client, server):
    retry = rpc.RetryConfig(idempotent_methods={server.paths["unary_unary"]})
    channel = await client(server, server.address, retry=retry, config=rpc.TransportConfig(retry_backoff_initial=0.001))
    server.failures = 1
    assert await server.call(channel) == b"word"


@pytest.mark.parametrize("client", RETRYING)
async def test_breaker_opens_after_its_failures(client, server):
    channel = await client(
        server, server.address, breaker=rpc.BreakerConfig(failures=1, open_time=600, max_open_time=600)
    )
    server.failures = 1
    with pytest.raises(rpc.Unavailable):
        await server.call(channel)
    with pytest.raises(BreakerOpen):
        await server.call(channel)


@pytest.mark.parametrize("client", RETRYING)
async def test_pool_retires_idle_connections(client, server):
    channel = await client(server, server.address, pool=rpc.PoolConfig(max_idle=0.01))
    await server.call(channel)
    await asyncio.sleep(0.05)
    await server.call(channel)
    assert len(set(server.peers)) == 2


@pytest.mark.parametrize(
    "option",
    [{"ssl": True}, {"proxy": False}, {"metadata": {"a": "b"}}, {"authority": "a"}, {"config": NO_RETRIES}],
)
async def test_a_balanced_channel_refuses_an_option_that_its_pool_has_settled(option):
    async with rpc.ConnectionPool() as pool:
        with pytest.raises(ConfigurationError, match=f"{next(iter(option))}: .* give it to the pool"):
            rpc.BalancedChannel("127.0.0.1:1", pool=pool, **option)
