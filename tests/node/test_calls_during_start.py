"""A node listens before its consensus has started, and its callers may know it from before a restart."""

import asyncio
from itertools import count

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite.raft import RaftConsensus

pytestmark = [pytest.mark.real_loop, pytest.mark.slow]


@actor("Echo")
class Echo:
    async def home(self) -> str:
        return str(self.context.node_id)


async def test_a_call_to_a_learned_home_succeeds_during_its_restart(tmp_path, reserve_port, monkeypatch):
    start = RaftConsensus.start
    calls = []

    async def start_after_a_call(consensus, transport):
        calls.append(asyncio.ensure_future(echo.home()))
        await asyncio.wait(calls, timeout=2)
        await start(consensus, transport)

    async with (
        OrbitNode(port=0, data_dir=tmp_path / "entrance", new_cluster=True, actors=[Echo]) as entrance,
        OrbitClient(f"http://127.0.0.1:{entrance.port}") as client,
    ):
        home = {"port": reserve_port(), "data_dir": tmp_path / "home", "join": [f"127.0.0.1:{entrance.port}"]}
        async with OrbitNode(actors=[Echo], **home) as node:
            await node.wait_for_members(2)
            for key in count():
                echo = client.actor(Echo, key)
                if await echo.home() == str(node.node_id):
                    break
            for _ in range(20):
                await echo.home()
        monkeypatch.setattr(RaftConsensus, "start", start_after_a_call)
        async with OrbitNode(actors=[Echo], **home):
            assert await calls[0] in (str(entrance.node_id), str(node.node_id))
