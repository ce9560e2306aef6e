"""The law of `test_tasks.py` also holds for a node and its client."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from orbit_lite import OrbitClient, OrbitError, OrbitNode, actor, rpc
from orbit_lite.model import Identity, Role
from orbit_lite.rpc import deadline_scope
from orbit_lite.security import ClusterCredentials
from tests.helpers.mutual_tls import files

pytestmark = pytest.mark.usefixtures("watched")


@dataclass
class Total:
    cents: int = 0


@actor("Till")
class Till:
    state: Total

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def receipts(self) -> AsyncIterator[int]:
        yield self.state.cents
        raise LookupError("no further receipt")


@pytest.mark.parametrize("has_disk", [False, True])
async def test_a_node_whose_actor_fails_and_which_then_stops(tmp_path, has_disk):
    node = OrbitNode(port=0, actors=[Till], data_dir=tmp_path if has_disk else None)
    async with node, OrbitClient(f"localhost:{node.port}") as client:
        till = client.actor(Till, "one")
        assert await till.add(5) == 5
        with pytest.raises(Exception, match="LookupError"):
            _ = [receipt async for receipt in till.receipts()]
        await node.stop()
        with pytest.raises(OrbitError), deadline_scope(rpc.Deadline.after(0.2)):
            await till.add(5)


async def test_the_check_of_certificates(authority):
    issued = authority.issue(Identity("bank", "a", frozenset({Role.NODE})).uri)
    credentials = ClusterCredentials(files(issued), "bank")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await credentials.watch(0.001)
