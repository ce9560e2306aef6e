"""Metadata that a channel or a pool gets once is sent with every call."""

from __future__ import annotations

import ssl
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import BalancedChannel, Cardinality, Channel, ConnectionPool, MetadataError, current_call

PATH = "/test.Echo/Call"


@pytest.mark.parametrize("kind", ["channel", "pool"])
async def test_metadata_that_is_given_once_goes_with_every_call(serve: Any, kind: str) -> None:
    async def tell(stream: Any) -> None:
        await stream.recv_message()
        context = current_call()
        assert context is not None
        await stream.send_message(StringValue(" ".join(map(str, context.metadata.items()))))

    url = f"http://127.0.0.1:{(await serve(tell)).server.port}"
    shown = {"authorization": "Bearer x"}
    async with Channel.from_url(url, metadata=shown) as own, ConnectionPool(metadata=shown) as pool:
        channel = own if kind == "channel" else pool.channel(url)
        for extra in (None, {"a": "b"}):
            expected = " ".join(map(str, [*shown.items(), *(extra or {}).items()]))
            reply = await channel.unary_unary(PATH, StringValue("x"), StringValue, metadata=extra)
            assert reply.value == expected
            async with channel.request(PATH, Cardinality.UNARY_UNARY, StringValue, StringValue, metadata=extra) as call:
                await call.send_message(StringValue("x"), end=True)
                answer = await call.recv_message()
            assert answer is not None
            assert answer.value == expected


def test_metadata_that_cannot_be_sent_is_refused_at_once() -> None:
    with pytest.raises(MetadataError, match="Upper"):
        ConnectionPool(metadata={"Upper": "x"})


@pytest.mark.parametrize("tls", [True, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)], ids=["True", "context"])
@pytest.mark.parametrize("client", ["pool", "balanced", "balanced with a pool", "from_url"])
async def test_each_client_with_ssl_warns_of_a_grpc_url(
    caplog: pytest.LogCaptureFixture, client: str, tls: Any
) -> None:
    async with ConnectionPool(ssl=tls) as pool:
        make: Any = {
            "pool": pool.channel,
            "balanced": lambda url: BalancedChannel(url, ssl=tls),
            "balanced with a pool": lambda url: BalancedChannel(url, pool=pool),
            "from_url": lambda url: Channel.from_url(url, ssl=tls),
        }[client]
        for url in ("http://127.0.0.1:1", "grpc-web+http://127.0.0.1:2", "grpcs://127.0.0.1:3", "unix:/a"):
            make(url)
        assert caplog.messages == []
        make("grpc://127.0.0.1:4")
    assert [text.partition(",")[0] for text in caplog.messages] == ["calls to grpc://127.0.0.1:4 are not encrypted"]


async def test_a_pool_with_ssl_warns_once_for_each_address_without_a_scheme(caplog: pytest.LogCaptureFixture) -> None:
    async with ConnectionPool(ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)) as pool, ConnectionPool() as plain:
        for address in ("http://127.0.0.1:1", "https://127.0.0.1:1", "unix:/a"):
            pool.channel(address)
        plain.channel("127.0.0.1:1")
        BalancedChannel("127.0.0.1:1", pool=pool)  # it encrypts such an address
        assert caplog.messages == []
        for _ in range(2):
            assert not pool.channel("127.0.0.1:1").endpoint.tls
            assert not pool.reserve("127.0.0.1:2").endpoint.tls
    assert [text.partition(",")[0] for text in caplog.messages] == [
        "calls to 127.0.0.1:1 are not encrypted",
        "calls to 127.0.0.1:2 are not encrypted",
    ]
