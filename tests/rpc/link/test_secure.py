"""TLS in our own hands. tests/rpc/client/test_channel.py has the plain cases, tests/interop other implementations."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.errors import ConnectError
from orbit_lite.rpc import Cardinality, Channel, Server
from orbit_lite.rpc.tls import FixedCredentials
from tests.helpers.echo import PATH, echo_once

pytestmark = pytest.mark.quick


def for_server(issued: Any) -> ssl.SSLContext:
    """Return a context that asks each client for a certificate."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(issued.roots))
    context.load_cert_chain(issued.certificate, issued.key)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def for_client(issued: Any) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(issued.roots))
    context.load_cert_chain(issued.certificate, issued.key)
    return context


@pytest.fixture
async def server(serve: Any, authority: Any) -> Server:
    served = await serve(echo_once)
    await served.server.start("localhost", 0, ssl=for_server(authority.issue()))
    return served.server  # type: ignore[no-any-return]


def address(server: Server) -> str:
    return f"https://localhost:{server.addresses[-1].rpartition(':')[2]}"


async def echo(channel: Channel, text: str) -> str:
    reply = await channel.unary_unary(PATH, StringValue(text), StringValue)
    return reply.value


async def test_messages_of_many_records_arrive_whole(server: Server, authority: Any) -> None:
    async with Channel.from_url(address(server), ssl=for_client(authority.issue())) as channel:
        for size in (0, 1, 16_384, 16_385, 3_000_000):
            text = "x" * size
            assert await echo(channel, text) == text
        texts = [str(number) * 20_000 for number in range(8)]
        assert await asyncio.gather(*(echo(channel, text) for text in texts)) == texts


async def test_the_next_connection_is_a_short_handshake(server: Server, authority: Any) -> None:
    credentials = FixedCredentials(for_client(authority.issue()))
    reused = []
    for _ in range(3):
        async with Channel.from_url(address(server), ssl=credentials) as channel:
            assert await echo(channel, "x") == "x"
            (connection,) = channel._orbit_connector.dialer.connections
            transport = connection.outbox.transport
            assert transport is not None
            reused.append(transport.get_extra_info("ssl_object").session_reused)
    assert reused == [False, True, True]


@pytest.mark.parametrize(
    ("whose", "reason"), [("expired", "certificate expired"), ("a stranger's", "unknown ca"), ("none", "required")]
)
async def test_a_client_learns_why_its_certificate_was_refused(
    server: Server, authority: Any, new_authority: Any, whose: str, reason: str
) -> None:
    context = ssl.create_default_context(cafile=str(authority.roots))
    if whose != "none":
        shown = authority.issue(days=-1) if whose == "expired" else new_authority().issue()
        context.load_cert_chain(shown.certificate, shown.key)
    async with Channel.from_url(address(server), ssl=context) as channel:
        with pytest.raises(ConnectError, match=f"(?i){reason}"):
            await channel.connect()


async def test_a_server_that_vanishes_in_the_handshake_is_a_failed_dial() -> None:
    async def vanish(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(10)
        writer.close()

    server = await asyncio.start_server(vanish, "127.0.0.1", 0)
    async with Channel("127.0.0.1", server.sockets[0].getsockname()[1], ssl=True) as channel:
        with pytest.raises(ConnectError, match=r"(?i)handshake|reset"):
            await channel.connect()
    server.close()


async def test_what_is_no_record_ends_the_connection(server: Server, authority: Any) -> None:
    """A man in the middle who changes a bit."""
    port = int(address(server).rpartition(":")[2])
    context = for_client(authority.issue())
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    context.set_alpn_protocols(["h2"])
    tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    is_shaken = False
    while not is_shaken:
        try:
            tls.do_handshake()
            is_shaken = True
        except ssl.SSLWantReadError:
            writer.write(outgoing.read())
            incoming.write(await reader.read(65_536))
    tls.write(b"PRI * HTTP/2.0")
    record = bytearray(outgoing.read())
    record[-1] ^= 1
    writer.write(record)
    async with asyncio.timeout(10):
        await reader.read()
    writer.close()
    async with Channel("localhost", port, ssl=for_client(authority.issue())) as channel:
        await channel.connect()
        assert channel.is_connected, "only that connection ends"


async def test_a_client_that_leaves_a_stream_causes_no_log_line(
    serve: Any, authority: Any, caplog: pytest.LogCaptureFixture
) -> None:
    may_leave, has_ended = asyncio.Event(), asyncio.Event()

    async def feed(stream: Any) -> None:
        try:
            await stream.send_message(StringValue())
            await may_leave.wait()
            (connection,) = channel._orbit_connector.dialer.connections
            # The client leaves while the handler runs, so a write is the first to notice.
            with connection.outbox.transport.get_extra_info("socket").dup() as of_client:
                of_client.shutdown(socket.SHUT_RDWR)
            while True:
                await stream.send_message(StringValue())
        finally:
            has_ended.set()

    server = (await serve(feed, Cardinality.UNARY_STREAM)).server
    await server.start("localhost", 0, ssl=for_server(authority.issue()))
    async with (
        Channel.from_url(address(server), ssl=for_client(authority.issue())) as channel,
        channel.request(PATH, Cardinality.UNARY_STREAM, StringValue, StringValue) as call,
    ):
        await call.send_message(StringValue())
        await call.recv_message()
        may_leave.set()
        await has_ended.wait()
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.INFO] == []


async def test_data_passes_the_buffers_of_tls_in_pieces(server, authority):
    """A `MemoryBIO` never shrinks, so its largest content is what an idle connection keeps."""
    contents = []

    class Watching(ssl.SSLObject):
        def read(self, *args):
            contents.append(buffers[0].pending)
            return super().read(*args)

        def write(self, data):
            written = super().write(data)
            contents.append(buffers[1].pending)
            return written

    def wrap_bio(incoming, outgoing, **options):
        buffers.extend([incoming, outgoing])
        return ssl.SSLContext.wrap_bio(context, incoming, outgoing, **options)

    buffers = []
    context = for_client(authority.issue())
    context.sslobject_class = Watching
    context.wrap_bio = wrap_bio
    async with Channel.from_url(address(server), ssl=context) as channel:
        assert await echo(channel, "x" * 1_000_000) == "x" * 1_000_000
    assert 16_000 < max(contents) < 50_000
