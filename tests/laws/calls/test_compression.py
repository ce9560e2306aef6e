"""zstd works on every client and protocol, a caller gets only what it accepts, and the limit on size holds."""

import asyncio
import gzip
import struct
from contextlib import AsyncExitStack

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite import rpc
from orbit_lite.rpc.wire import zstd as frames
from relay import Relay
from tests import needs
from tests.helpers.echo import echo_once
from tests.helpers.loopback import listening
from tests.rpc.web.hosting import hosted

pytestmark = needs.zstd

zstd = frames.load()
PREFIX = struct.Struct(">BI")
ECHO, REPEAT = "/law.Packed/Echo", "/law.Packed/Repeat"
TEXT = b"tea " * 10_000
#: A frame of 32 KB with a window of 1 MiB, whose 8,192 blocks each repeat one byte 128 Ki times: 1 GiB in all.
BOMB = b"\x28\xb5\x2f\xfd\x00\x50" + b"\x02\x00\x10x" * 8191 + b"\x03\x00\x10x"


class Service:
    def __mapping__(self):
        return {
            ECHO: Handler(echo_once, Cardinality.UNARY_UNARY, bytes, bytes),
            REPEAT: Handler(echo_once, Cardinality.UNARY_STREAM, bytes, bytes),
        }


@pytest.fixture
def unpacked(monkeypatch):
    """The number of bytes that zstd has unpacked so far, for each message."""
    sizes = []
    pieces_of = frames.pieces_of

    def counted(packed, step):
        sizes.append(0)
        for piece in pieces_of(packed, step):
            sizes[-1] += len(piece)
            yield piece

    monkeypatch.setattr(frames, "pieces_of", counted)
    return sizes


# ---------------------------------------------------------------- our clients

CLIENTS = ["channel", "pool", "balanced", "blocking", "web"]


async def start(stack, client, config):
    """Start the server that the client needs, and return its port."""
    if client == "web":
        pytest.importorskip("uvicorn")
        return (await stack.enter_async_context(hosted(rpc.AsgiServer([Service()], config=config)))).port
    server = await stack.enter_async_context(listening(rpc.Server([Service()], config=config)))
    return server.port


async def echo(client, port, **options):
    address = f"127.0.0.1:{port}"
    if client == "blocking":
        async with rpc.BlockingChannel(address, **options) as blocking:
            return await asyncio.to_thread(blocking.unary_unary(ECHO), TEXT)
    if client == "pool":
        async with rpc.ConnectionPool(**options) as pool:
            return await pool.channel(address).unary_unary(ECHO, TEXT, bytes)
    make = rpc.BalancedChannel if client == "balanced" else rpc.Channel.from_url
    async with make(f"grpc-web+http://{address}" if client == "web" else f"http://{address}", **options) as channel:
        return await channel.unary_unary(ECHO, TEXT, bytes)


@pytest.mark.parametrize(
    ("of_client", "of_server", "in_zstd"),
    [("zstd", "zstd", 2), ("zstd", "gzip", 1), ("zstd", None, 1), ("gzip", "zstd", 0), (None, "zstd", 0)],
)
@pytest.mark.parametrize("client", CLIENTS)
async def test_each_side_compresses_as_well_as_the_other_accepts(client, of_client, of_server, in_zstd, unpacked):
    async with AsyncExitStack() as stack:
        relay = await stack.enter_async_context(
            Relay(await start(stack, client, rpc.ServerConfig(compression=of_server)))
        )
        assert await echo(client, relay.port, compression=of_client) == TEXT
    assert unpacked == [len(TEXT)] * in_zstd
    assert (relay.to_server.carried < len(TEXT) / 10) == (of_client is not None)
    assert (relay.to_client.carried < len(TEXT) / 10) == (of_server is not None)


@pytest.mark.parametrize("client", CLIENTS)
async def test_a_small_request_or_reply_of_a_gigabyte_is_given_up_at_the_limit(client, unpacked, monkeypatch):
    limit = 1 << 20
    packings = iter([BOMB, zstd.compress(TEXT), BOMB])
    monkeypatch.setattr(zstd, "compress", lambda _: next(packings))
    async with AsyncExitStack() as stack:
        port = await start(stack, client, rpc.ServerConfig(compression="zstd", max_message_size=limit))
        for _ in "request", "reply":
            with pytest.raises(rpc.ResourceExhausted, match=f"limit of {limit} bytes when decompressed"):
                await echo(client, port, compression="zstd", config=rpc.TransportConfig(max_message_size=limit))
    assert [limit < size < 2 * limit for size in unpacked] == [True, False, True]


async def test_a_web_client_reads_trailers_in_zstd():
    pytest.importorskip("uvicorn")

    async def app(scope, receive, send):
        headers = [(b"content-type", b"application/grpc-web"), (b"grpc-encoding", b"zstd")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        trailers = zstd.compress(b"grpc-status: 5\r\n")
        await send({"type": "http.response.body", "body": PREFIX.pack(0x81, len(trailers)) + trailers})

    async with hosted(app) as host:
        with pytest.raises(rpc.NotFound):
            await echo("web", host.port, compression="zstd")


# ---------------------------------------------------------------- callers over plain HTTP

#: The method, the header that names the encoding, and the one that offers encodings, by content type.
FORMS = {
    "application/proto": (ECHO, "content-encoding", "accept-encoding"),
    "application/connect+proto": (REPEAT, "connect-content-encoding", "connect-accept-encoding"),
    "application/grpc-web": (ECHO, "grpc-encoding", "grpc-accept-encoding"),
}


async def post(form, packed, accepted):
    """Send a message in zstd. Return the response's headers and its raw body."""
    httpx = pytest.importorskip("httpx")
    path, encoding, accept = FORMS[form]
    body = packed if form == "application/proto" else PREFIX.pack(1, len(packed)) + packed
    headers = {"content-type": form, encoding: "zstd", accept: accepted}
    transport = httpx.ASGITransport(rpc.AsgiServer([Service()], config=rpc.ServerConfig(compression="zstd")))
    async with (
        httpx.AsyncClient(transport=transport, base_url="http://shop") as client,
        client.stream("POST", path, content=body, headers=headers) as response,
    ):
        return response.headers, b"".join([piece async for piece in response.aiter_raw()])


@pytest.mark.parametrize(("accepted", "expected"), [("gzip, br, zstd", "zstd"), ("gzip", "gzip"), ("br", None)])
@pytest.mark.parametrize("form", FORMS)
async def test_a_caller_over_plain_http_gets_the_best_encoding_that_it_accepts(form, accepted, expected):
    headers, body = await post(form, zstd.compress(TEXT), accepted)
    assert headers.get(FORMS[form][1]) == expected
    if form != "application/proto":
        flag, size = PREFIX.unpack_from(body)
        assert flag == (expected is not None)
        body = body[PREFIX.size : PREFIX.size + size]
    assert {"zstd": zstd.decompress, "gzip": gzip.decompress, None: bytes}[expected](body) == TEXT


@pytest.mark.parametrize("form", FORMS)
async def test_a_small_request_of_a_gigabyte_over_plain_http_is_given_up_at_the_limit(form, unpacked):
    headers, body = await post(form, BOMB, "zstd")
    assert b"resource_exhausted" in body or headers["grpc-status"] == "8"
    [size] = unpacked
    assert size < rpc.ServerConfig().max_message_size + (1 << 20)


# ---------------------------------------------------------------- grpcio's interface


@pytest.mark.parametrize("bitset", [7, 1])
async def test_a_grpcio_server_that_restricts_compressions_refuses_zstd(bitset):
    import orbit_lite.grpcio as grpc

    async def handle(request, context):
        return request

    server = grpc.aio.server(options=[("grpc.compression_enabled_algorithms_bitset", bitset)])
    handler = grpc.method_handlers_generic_handler("law.Packed", {"Echo": grpc.unary_unary_rpc_method_handler(handle)})
    server.add_generic_rpc_handlers([handler])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    [outcome] = await asyncio.gather(echo("channel", port, compression="zstd"), return_exceptions=True)
    await server.stop(None)
    assert outcome == TEXT if bitset == 7 else isinstance(outcome, rpc.Unimplemented)
