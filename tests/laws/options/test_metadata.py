"""A call's metadata is sent besides its channel's. Where the two conflict, neither value is dropped silently."""

from contextlib import asynccontextmanager

import pytest

from orbit_lite import Executed, rpc
from tests.laws.options.scene import CLIENTS, KINDS, Recorder, reserved

FIXED = {"x-tenant": "acme", "authorization": "Bearer channel", "baggage": "service=shop"}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("client", CLIENTS)
async def test_another_value_raises_unsent_and_harms_no_other_call(client, kind):
    async with Recorder() as server:
        await server.start()
        channel = await client(server, server.address, metadata=FIXED)
        for is_connected in False, True:
            for _ in range(6):  # more than a breaker tolerates
                with pytest.raises(rpc.MetadataError, match=r"'x-tenant'.*different values") as caught:
                    await server.call(channel, kind, metadata={"x-tenant": "globex"})
                assert caught.value.executed is Executed.NO
                assert "globex" not in str(caught.value)
            assert len(server.seen) == is_connected
            assert await server.call(channel, kind) == b"word"


@pytest.mark.parametrize("kind", ["unary_unary", "stream_stream"])
@pytest.mark.parametrize("client", CLIENTS)
async def test_an_equal_value_is_sent_once_a_token_replaces_and_baggage_adds_up(client, kind):
    own = {"x-tenant": "acme", "authorization": "Bearer call", "baggage": "user=7", "x-id": "1"}
    async with Recorder() as server:
        await server.start()
        await server.call(await client(server, server.address, metadata=FIXED), kind, metadata=own)
    assert sorted(server.seen[0].items()) == sorted([*own.items(), ("baggage", "service=shop")])


@pytest.mark.parametrize("client", [client for client in CLIENTS if client is not reserved])
async def test_an_interceptors_value_conflicts_like_a_calls(client):
    @asynccontextmanager
    async def name_tenant(call):
        call.metadata = {"x-tenant": "globex"}
        yield

    async with Recorder() as server:
        await server.start()
        channel = await client(server, server.address, metadata=FIXED, interceptors=[name_tenant])
        for kind in KINDS:
            with pytest.raises(rpc.MetadataError):
                await server.call(channel, kind)
    assert server.seen == []
