"""A peer with a valid certificate tries to do more than its role allows."""

from __future__ import annotations

import ssl
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from orbit_lite import OrbitNode
from orbit_lite.converters import TransactionMessageConverter
from orbit_lite.errors import AuthenticationError, ConfigurationError, ConnectError, OrbitError
from orbit_lite.model import (
    AddressableReference,
    Commit,
    NodeId,
    Prepare,
    TransactionId,
    TransactionMessage,
    TransactionOperation,
)
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.record import Invite, encode
from orbit_lite.rpc import Channel
from orbit_lite.security.permissions import Rule
from orbit_lite.security.security_config import SecurityConfig
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
from orbit_proto.orbit.transactions import TransactionMessageRequest, TransactionServiceStub
from tests import needs
from tests.node.security.callers import enrol

pytestmark = needs.signing

ONLY_BALANCE = SecurityConfig(allow=(Rule(actor="Account", methods=frozenset({"balance"})),))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[OrbitNode]:
    partners = ["warehouse@https://127.0.0.1:1"]
    async with OrbitNode(
        node_id="node-1",
        port=0,
        data_dir=tmp_path / "1",
        new_cluster=True,
        secure=True,
        security=ONLY_BALANCE,
        partners=partners,
    ) as node:
        yield node


async def client(node: OrbitNode, file: Path) -> Channel:
    """Return a channel of a client that is named like the file."""
    await enrol(node, file)
    return Channel.from_url(node.url, ssl=credentials_of(file)[1])


@pytest.mark.slow
async def test_a_node_cannot_write_itself_an_invitation_as_a_voter(node: OrbitNode, tmp_path: Path) -> None:
    async with OrbitNode(join=[await node.invite("node")], data_dir=tmp_path / "2", port=0) as attacker:
        await attacker.wait_for_members(2)
        with pytest.raises(OrbitError, match="only voters"):
            await attacker.consensus.propose("security", encode(Invite("mine", "voter+node", 2**40, once=False)))
        assert "mine" not in node.certificates.record.invitations


async def test_only_nodes_and_partners_send_two_phase_messages_and_rules_apply(node: OrbitNode, tmp_path: Path) -> None:
    transaction = TransactionId("t", NodeId("warehouse"), datetime.fromtimestamp(0, UTC))

    def prepare(method: str) -> Prepare:
        return Prepare(
            transaction, (TransactionOperation("1", AddressableReference.of("Account", "a"), method, []),), 1
        )

    async def send(channel: Channel, sender: str, message: TransactionMessage) -> None:
        request = TransactionMessageRequest(sender_node_id=sender, target_actor_type="Account", target_actor_key="a")
        request.message = TransactionMessageConverter.to_proto(message)
        await TransactionServiceStub(channel).send_transaction_message(request)

    async with await client(node, tmp_path / "shop.pem") as shop:
        for sender in ("shop", "warehouse", "node-1"):
            with pytest.raises(AuthenticationError):
                await send(shop, sender, Commit(transaction))
    async with await client(node, tmp_path / "warehouse.pem") as partner:
        await send(partner, "warehouse", prepare("balance"))
        with pytest.raises(AuthenticationError, match="warehouse may not call debit"):
            await send(partner, "warehouse", prepare("debit"))


async def test_a_stream_does_not_outlive_the_last_certificate_of_its_client(
    node: OrbitNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster forgets expired certificates, so `cert revoke` could not end such a stream."""
    async with await client(node, tmp_path / "shop.pem") as shop:
        stream = HealthStub(shop).watch(HealthCheckRequest("liveness"))
        await anext(stream)
        later = time.time() + 100 * 86_400
        monkeypatch.setattr("orbit_lite.node.security.protection.time", SimpleNamespace(time=lambda: later))
        await node.protection.look()
        with pytest.raises(OrbitError):
            await anext(stream)


async def test_tls_1_2_needs_a_cipher_that_http_2_allows(node: OrbitNode) -> None:
    """RFC 9113 §9.2.2."""

    async def connect(cipher: str) -> None:
        context = ssl.create_default_context(cafile=node.certificates.file)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(cipher)
        async with Channel.from_url(node.url, ssl=context) as channel:
            await channel.connect()

    await connect("ECDHE-ECDSA-AES128-GCM-SHA256")
    with pytest.raises(ConnectError):
        await connect("ECDHE-ECDSA-AES128-SHA256")


@pytest.mark.parametrize("security", [ONLY_BALANCE, SecurityConfig(tokens=Path("tokens"))])
def test_a_node_without_tls_does_not_ignore_rules_or_tokens(security: SecurityConfig) -> None:
    with pytest.raises(ConfigurationError, match="need TLS"):
        OrbitNode(port=0, security=security)
