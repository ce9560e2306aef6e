"""A channel names the site that it wants, for a proxy that routes by name."""

import asyncio
import ssl

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import BlockingChannel, Cardinality, Channel, Server
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening
from tests.helpers.tls import server_context


async def tell_authority(call):
    await call.recv_message()
    await call.send_message(StringValue(dict(call.stream.head.fields)[":authority"]))


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ({"authority": "shop.test"}, "shop.test"),
        ({"authority": "shop.test:443"}, "shop.test:443"),
        ({"authority": "[::1]:80", "server_hostname": "shop.test"}, "[::1]:80"),
        ({"server_hostname": "shop.test"}, "127.0.0.1:{port}"),
    ],
)
async def test_requests_name_the_authority_and_tls_verifies_its_host(authority, names, expected):
    issued = authority.issue(dns="shop.test")
    for_server = server_context(issued)
    for_client = ssl.create_default_context(cafile=issued.roots)

    def call(port):
        with BlockingChannel("127.0.0.1", port, ssl=for_client, **names) as channel:
            return StringValue.FromString(channel.unary_unary(PATH)(b"")).value

    async with listening(Server([Service(tell_authority, Cardinality.UNARY_UNARY)]), ssl=for_server) as server:
        assert await asyncio.to_thread(call, server.port) == expected.format(port=server.port)


async def test_a_channel_from_a_url_takes_an_authority(authority):
    issued = authority.issue(dns="shop.test")
    for_server = server_context(issued)
    options = {"ssl": ssl.create_default_context(cafile=issued.roots), "authority": "shop.test"}

    def call_blocking(url):
        with BlockingChannel.from_url(url, **options) as channel:
            return StringValue.FromString(channel.unary_unary(PATH)(b""))

    async with listening(Server([Service(tell_authority, Cardinality.UNARY_UNARY)]), ssl=for_server) as server:
        url = f"https://127.0.0.1:{server.port}"
        async with Channel.from_url(url, **options) as channel:
            assert (await channel.unary_unary(PATH, b"", StringValue)).value == "shop.test"
        assert (await asyncio.to_thread(call_blocking, url)).value == "shop.test"


@pytest.mark.parametrize("text", ["", "https://shop.test", "shop.test/", "a b", "a\r\nb", "me@shop", "a:0", "bü.test"])
def test_an_authority_that_is_no_host_is_refused_at_once(text):
    with pytest.raises(ValueError, match="authority"):
        Channel(authority=text)
