"""A client gives up a silent node when its cluster has, and not before."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from orbit_lite.errors import ConnectError
from orbit_lite.node import OrbitClient
from orbit_lite.node.services.actors.shards import ShardsService
from orbit_lite.rpc import ConnectionPool, Server, TransportConfig
from orbit_lite.rpc.link import keepalive
from orbit_proto.orbit import lite
from tests.helpers.loopback import listening
from tests.node.client.stand_in import Node


class Member(ShardsService):
    """Answers no probe while it is frozen. asked: the questions about others."""

    def __init__(self, node: Node, gone: set[str], asked: asyncio.Queue[str]) -> None:
        super().__init__(node.node_id, [], lambda node_id: str(node_id) in gone, lambda: self.is_cut_off)
        self.is_frozen = self.is_cut_off = False
        self.was_probed = asyncio.Event()
        self.asked = asked

    async def describe(self, describe_shard_request: lite.DescribeShardRequest) -> lite.ShardDescription:
        if self.is_frozen:
            await asyncio.Event().wait()
        self.was_probed.set()
        if describe_shard_request.about:
            self.asked.put_nowait(describe_shard_request.about)
        return await super().describe(describe_shard_request)


@pytest.mark.parametrize("fault", ["is_frozen", "is_cut_off"])
async def test_a_call_leaves_a_node_once_another_says_that_it_is_gone(monkeypatch: pytest.MonkeyPatch, fault) -> None:
    monkeypatch.setattr(keepalive, "EARLY", 0.05)
    gone: set[str] = set()
    asked: asyncio.Queue[str] = asyncio.Queue()
    nodes = [Node("a"), Node("b")]
    members = [Member(node, gone, asked) for node in nodes]
    async with AsyncExitStack() as stack:
        for node, member in zip(nodes, members, strict=True):
            node.is_durable, node.services[1] = True, member
            server = await stack.enter_async_context(listening(Server(node.services)))
            node.url = f"http://127.0.0.1:{server.port}"
        client = await stack.enter_async_context(OrbitClient([node.url for node in nodes]))
        actor = client.actor("Account", 1)
        while not all(member.was_probed.is_set() for member in members):
            await actor.invoke("get")
        nodes[0].hangs = 1
        setattr(members[0], fault, True)

        async def until_it_hung() -> object:
            while True:
                answer = await actor.invoke("get", timeout=60)
                if not nodes[0].hangs:
                    return answer

        call = asyncio.create_task(until_it_hung())
        assert [await asked.get(), await asked.get()] == [str(nodes[0].node_id)] * 2
        assert not call.done()
        gone.add(str(nodes[0].node_id))
        assert await call == "b"


async def test_a_call_does_not_wait_for_the_dial_to_a_node_that_was_given_up() -> None:
    writers: list[asyncio.StreamWriter] = []
    frozen = await asyncio.start_server(lambda _, writer: writers.append(writer), "127.0.0.1", 0)
    url = f"http://127.0.0.1:{frozen.sockets[0].getsockname()[1]}"
    try:
        async with ConnectionPool(TransportConfig(connect_timeout=3600)) as pool:
            channel = pool.channel(url, retry=False)
            pool.give_up(url, "it is gone")
            with pytest.raises(ConnectError, match="it is gone"):
                await lite.ShardsStub(channel).describe(lite.DescribeShardRequest())
    finally:
        frozen.close()
        for writer in writers:
            writer.close()
