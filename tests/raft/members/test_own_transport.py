"""A transport with only the three methods of `RaftTransport` loses nobody, and its limits are named."""

import asyncio

import pytest

from orbit_lite.model import NodeId
from orbit_lite.raft import NotLeader, ProposalLost, TransferFailed
from orbit_lite.storage import SqliteLogStore
from orbit_lite.testing.network import MemoryTransport
from tests.helpers.raft import CONFIG, NAMES, PATIENCE, in_virtual_time
from tests.raft.transports import ThreeMethods


async def leave_one_behind(lab):
    """Stop a follower, commit enough for several snapshots, and stop the others, too."""
    leader = await lab.start()
    await leader.propose("data", b"first")
    await lab.network.stop(lab.followers()[0])
    for number in range(3 * CONFIG.snapshot_entries):
        await leader.propose("data", b"%d" % number)
    await asyncio.sleep(1)
    for node in list(lab.network.nodes.values()):
        assert await node.take_snapshot() is not None
        await lab.network.stop(node)


def test_a_follower_that_was_away_and_a_new_node_catch_up_after_snapshots_and_restarts(tmp_path):
    async def catch_up(lab):
        lab.transport = ThreeMethods
        lab.stores = {name: SqliteLogStore.open(tmp_path / name.key) for name in NAMES}
        await leave_one_behind(lab)
        for name in NAMES:
            lab.stores[name].close()
            lab.stores[name] = SqliteLogStore.open(tmp_path / name.key)
        leader = await lab.start()
        new = await lab.add(NodeId("d"), [], join=True)
        await leader.add_node(new.node_id)
        await asyncio.sleep(PATIENCE)
        assert [len(ledger.lines) for ledger in lab.ledgers.values()] == [3 * CONFIG.snapshot_entries + 1] * 4
        await lab.close()
        for name in NAMES:
            lab.stores[name].close()

    in_virtual_time(catch_up)()


@in_virtual_time
async def test_a_log_that_was_cut_before_is_reported(lab):
    await leave_one_behind(lab)
    lab.transport = ThreeMethods
    leader = await lab.start()
    await asyncio.sleep(PATIENCE)
    assert "cannot catch up: the log was cut, and the transport carries no snapshot" in leader.status().fault


@in_virtual_time
async def test_errors_name_what_the_transport_cannot_do(lab):
    lab.transport = ThreeMethods
    leader = await lab.start()
    follower = lab.followers()[0]
    for call in (follower.propose("data", b"x", timeout=None), follower.read(timeout=None)):
        with pytest.raises(NotLeader, match="transport cannot forward") as refused:
            await asyncio.wait_for(call, 1)
        assert refused.value.leader == leader.node_id
    with pytest.raises(TransferFailed, match="only a LiteRaftTransport"):
        await leader.transfer_leadership()


def test_an_exception_of_a_transport_that_forwards_reaches_the_caller(monkeypatch):
    async def forward_proposal(*_):
        raise RuntimeError("the user's own")

    async def forward(lab):
        await lab.start()
        with pytest.raises(ProposalLost, match="the user's own"):
            await lab.followers()[0].propose("data", b"x", timeout=1)

    monkeypatch.setattr(MemoryTransport, "forward_proposal", forward_proposal)
    in_virtual_time(forward)()
