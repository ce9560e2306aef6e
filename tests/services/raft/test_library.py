"""Raft as a library, over gRPC and on disk, as its guide sets it up."""

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConfig, RaftConsensus
from orbit_lite.errors import ParseError
from orbit_lite.raft import NotLeader
from orbit_lite.storage import MemoryLogStore, SqliteLogStore
from tests.helpers.machines import Ledger
from tests.helpers.raft import on_a_socket
from tests.helpers.waiting import until

FOUNDERS = [NodeId(f"n{number}") for number in (1, 2, 3)]


@pytest.fixture
def start(tmp_path, stack):
    async def start_node(node_id, founders, peers):
        store = stack.enter_context(SqliteLogStore.open(tmp_path / f"{node_id.key}.raft"))
        machines = {"data": Ledger()}
        node = RaftConsensus(node_id, founders, RaftConfig(), store=store, machines=machines, join=not founders)
        node.transport, server = await stack.enter_async_context(on_a_socket(node, peers, "127.0.0.1:0"))
        node.url = f"http://{server.address}"
        return node

    return start_node


@pytest.mark.slow
@pytest.mark.parametrize("peer_leads", [True, False])
async def test_a_node_that_joins_by_one_peer_learns_all_addresses(start, peer_leads):
    nodes = [await start(node_id, FOUNDERS, {}) for node_id in FOUNDERS]
    urls = {node.node_id: node.url for node in nodes}
    for node in nodes:
        for node_id, url in urls.items():
            await node.transport.update_node_address(node_id, url)
    await nodes[0].propose("data", b"first")
    leader = next(node for node in nodes if node.is_leader())
    peer = next(node for node in nodes if (node is leader) == peer_leads)

    new = await start(NodeId("n4"), [], {peer.node_id: peer.url})
    await leader.add_node(new.node_id, new.url)
    await until(lambda: new.transport.addresses() == urls, within=30)
    await peer.stop()
    assert await new.propose("data", b"second") == b"2"


@pytest.mark.parametrize("is_started", [True, False])
async def test_an_error_in_their_block_ends_the_node_and_its_transport(is_started):
    me = FOUNDERS[0]
    with pytest.raises(KeyError):  # noqa: PT012
        async with GrpcRaftTransport(me, {}) as transport, RaftConsensus(me, [me], store=MemoryLogStore()) as node:
            if is_started:
                await node.start(transport)
            assert node.is_running == is_started
            raise KeyError
    assert transport.pool.is_closed
    with pytest.raises(NotLeader, match="has stopped"):
        await node.read()


async def test_a_command_of_a_wrong_type_fails_only_its_caller(start):
    node = await start(FOUNDERS[0], FOUNDERS[:1], {})
    for data in ("text", 5, [1], {}):
        with pytest.raises(TypeError, match="must be bytes"):
            await node.propose("data", data)
    for session in ({"client": b"a"}, {"seq": 1.5}, {"seq": True}, {"since": 2.5}, {"seq": 1 << 64}):
        with pytest.raises((TypeError, ParseError), match=next(iter(session))):
            await node.propose("data", b"x", **{"client": "a", "seq": 1, "since": 1, **session})
    assert [await node.propose("data", kind(b"x")) for kind in (bytearray, memoryview)] == [b"1", b"2"]
