"""A node whose disk is lost is replaced, while another node is down. tests/laws/members has the laws behind this."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite.raft import ChangeRefused, NotLeader, RaftConfig, TransferFailed
from tests.helpers.counter import Counter
from tests.helpers.nodes import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.mark.parametrize("catches_up_by", ["entries", "snapshot"])
async def test_a_replacement_stays_a_member_whoever_leads(tmp_path, reserve_port, catches_up_by):
    ports = {name: reserve_port() for name in "abcde"}
    cluster = Cluster(secure=False, actors=[Counter], consensus=RaftConfig(snapshot_trailing_entries=0))
    nodes = cluster.nodes

    async def start(name, folder, **options):
        await cluster.start(name, port=ports[name], data_dir=tmp_path / folder, **options)

    async def lead(name):
        """Hand the lead to a node as soon as it is a voter, and write through all nodes."""
        while not nodes[name].consensus.is_leader():
            for node in nodes.values():
                assert node.consensus.failure is None
                with suppress(NotLeader, TransferFailed):
                    await node.consensus.transfer_leadership(nodes[name].node_id)
            await asyncio.sleep(0.1)
        counts = [await node.actor("Counter", "x").invoke("add") for node in nodes.values()]
        assert counts == [*range(counts[0], counts[0] + len(nodes))]
        for node in nodes.values():
            await node.consensus.read()

    async with cluster:
        await start("a", "a", new_cluster=True)
        contacts = [nodes["a"].url]
        for name in "bcde":
            await start(name, name, join=contacts)
        await lead("e")  # so that it knows the store of b
        await lead("a")
        await nodes.pop("e").stop()
        lost = nodes.pop("b")
        await lost.stop()
        while lost.node_id in nodes["a"].consensus.get_cluster_nodes():
            await lead("a")
            with suppress(NotLeader, ChangeRefused):
                await nodes["a"].consensus.remove_node(lost.node_id)
        await start("b", "empty", join=contacts)
        await lead("a")
        if catches_up_by == "snapshot":
            for node in nodes.values():
                await node.consensus.take_snapshot()
        await start("e", "e", join=contacts)
        for name in "ebc":
            await lead(name)
        assert [node.consensus.failure for node in nodes.values()] == [None] * 5
