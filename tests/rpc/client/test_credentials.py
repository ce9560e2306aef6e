"""Metadata that a channel or a pool gets once is sent with every call."""

from __future__ import annotations

import ssl
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import Channel, ConnectionPool, MetadataError, current_call
from tests.helpers.echo import PATH, exchange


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
            answer = await exchange(channel, StringValue("x"), metadata=extra)
            assert answer is not None
            assert answer.value == expected


def test_metadata_that_cannot_be_sent_is_refused_at_once() -> None:
    with pytest.raises(MetadataError, match="Upper"):
        ConnectionPool(metadata={"Upper": "x"})


@pytest.mark.parametrize("tls", [True, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)], ids=["True", "context"])
async def test_a_pool_with_ssl_knows_each_spelling_of_an_encrypted_address(tls: Any) -> None:
    async with ConnectionPool(ssl=tls) as pool:
        for address in ("127.0.0.1:1", "grpc://127.0.0.1:1", "grpcs://127.0.0.1:1"):
            assert pool.channel(address).endpoint.url == "https://127.0.0.1:1"
            assert [one.endpoint for one in pool.stats.endpoints] == ["https://127.0.0.1:1"]
            await pool.forget(address)
            assert not pool.stats.endpoints
        assert not pool.channel("unix:/a").endpoint.tls
