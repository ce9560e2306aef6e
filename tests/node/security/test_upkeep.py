"""When a node renews its certificate, and from whom it gets the authority."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ConnectError
from orbit_lite.model import Identity, NodeId
from orbit_lite.node.security.record import INVITED
from orbit_lite.node.security.registrar import Registrar
from orbit_lite.node.security.upkeep import Upkeep, renewal_time
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.credentials import _hosts_in
from tests import needs
from tests.node.security.stand_in import Log

pytestmark = needs.signing

NOW, DAY = 1_900_000_000, 86_400


class Node:
    """The founder of a cluster, at a moment that the test sets."""

    def __init__(self, folder: Path, pool: ConnectionPool, *, now: int = NOW, host: str = "10.0.0.1") -> None:
        self.log, self.path, self.changes = Log(), folder / "cluster.pem", 0
        authority = Authority.found(now)
        authority.write(folder / "authority.pem")
        identity = Identity.of_node("shop", NodeId("node-1"), *INVITED["voter"])
        authority.issue(identity, serial=1, now=now, life=100 * DAY).write(self.path)
        self.registrar = Registrar(
            self.log,
            self.log.record,
            cluster="shop",
            authority_file=folder / "authority.pem",
            cluster_file=self.path,
            life=100.0 * DAY,
            endpoints=lambda: ["https://10.0.0.1:50051"],
            is_member=lambda _: False,
        )
        self.registrar.open()
        self.upkeep = Upkeep(
            *(self.path, self.log.record, self.registrar, pool),
            hosts=[host],
            leads=lambda: True,
            changed=self._changed,
        )

    def _changed(self) -> None:
        self.changes += 1

    @property
    def file(self) -> ClusterFile:
        return ClusterFile.read(self.path)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with ConnectionPool() as pool:
        yield Node(tmp_path, pool)


async def test_the_first_invitation_need_not_wait_for_the_upkeep(node: Node) -> None:
    token = await node.registrar.invite(INVITED["voter"], 60, once=False)
    assert token.digest == node.log.record.newest


@given(draw=st.floats(0, 1))
def test_a_certificate_is_renewed_between_half_and_four_fifths_of_its_life(draw: float) -> None:
    authority = Identity.of_node("shop", NodeId("node-1"))
    file = ClusterFile(identity=authority, serial=1, issued=0, expires=100, endpoints=(), key="", chain=(), roots=())
    assert 50 <= renewal_time(file, draw) <= 80.000001


async def test_a_node_notes_where_the_others_are(node: Node) -> None:
    pause = await node.upkeep.look(NOW)
    assert node.file.serial == 1
    assert node.file.endpoints == ("https://10.0.0.1:50051",)
    assert node.changes == 1
    assert 0 < pause <= 3600
    await node.upkeep.look(NOW)
    assert node.changes == 1, "nothing was new"


async def test_a_certificate_that_is_due_is_replaced(node: Node) -> None:
    await node.upkeep.look(NOW + 49 * DAY)
    assert node.file.serial == 1
    await node.upkeep.look(NOW + 81 * DAY)
    assert node.file.serial != 1
    assert node.file.identity.name == "node-1"


@pytest.mark.parametrize("host", ["10.0.0.2", "fd00::a", "Node-1.example"])
async def test_a_node_at_a_new_address_gets_one_new_certificate(tmp_path: Path, host: str) -> None:
    async with ConnectionPool() as pool:
        node = Node(tmp_path, pool, now=int(time.time()), host=host)
        await node.upkeep.look(time.time())
        renewed = node.file.serial
        await node.upkeep.look(time.time())
    assert node.file.serial == renewed != 1
    assert _hosts_in(node.path)[1] in (host, "FD00:0:0:0:0:0:0:A")


async def test_a_new_authority_signs_anew_at_once_and_both_count(node: Node) -> None:
    await node.upkeep.look(NOW)
    await node.registrar.rotate(finish=False)
    await node.upkeep.look(NOW)
    assert node.file.serial != 1
    assert len(node.file.roots) == 2
    assert len(node.file.chain) == 2, "the second leads to the old authority"
    await node.registrar.rotate(finish=True)
    await node.upkeep.look(NOW)
    assert (len(node.file.roots), len(node.file.chain)) == (1, 1)


async def test_an_authority_is_replaced_before_it_expires(node: Node) -> None:
    await node.upkeep.look(NOW)
    first = node.log.record.newest
    await node.upkeep.look(NOW + 3400 * DAY)
    assert node.log.record.newest == first
    await node.upkeep.look(NOW + 3500 * DAY)
    assert list(node.log.record.authorities) == [first, node.log.record.newest]


async def test_a_voter_without_the_authority_asks_the_others(node: Node) -> None:
    await node.upkeep.look(NOW)
    node.registrar.authority = None
    node.registrar._endpoints = lambda: ["http://127.0.0.1:1"]
    with pytest.raises(ConnectError, match="no other node can give the authority"):
        await node.upkeep.look(NOW)
