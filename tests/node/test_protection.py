"""A node with certificates: each identity × each gRPC method, and what a node says in whose name."""

from __future__ import annotations

import asyncio
import dataclasses
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite.actors.wire.calls import read_result, write_call
from orbit_lite.cli.main import main
from orbit_lite.errors import AuthenticationError, ClusterError, ConfigurationError, ConnectError, OrbitError
from orbit_lite.model import AddressableReference, Identity, NodeId, NodeInfo
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.node.local import NodeState
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.raft.trust import introduce
from orbit_lite.rpc import Channel, ConnectionPool, ServerConfig, current_call
from orbit_lite.security.authority import Authority
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from orbit_lite.security.permissions import METHODS
from orbit_lite.security.security_config import SecurityConfig
from orbit_lite.services import AdminClient
from orbit_lite.services.callers import CLUSTER_METADATA
from orbit_lite.services.raft.admission import Claim, ask_to_join
from orbit_lite.telemetry.families import HELP

#: No message begins like this. So a call that is let in fails when its request is read, and changes nothing.
GARBAGE = b"\xff"
INVOKE, IDENTIFY = "/orbit.lite.Actors/Invoke", "/orbit.lite.RaftPeer/Identify"


def security(issued: Any, **others: Any) -> SecurityConfig:
    return SecurityConfig(certificate=issued.certificate, key=issued.key, roots=issued.roots, **others)


def credentials(issued: Any) -> ClusterCredentials:
    files = CredentialFiles(certificate=issued.certificate, key=issued.key, roots=issued.roots)
    return ClusterCredentials(files, "default")


def uri(name: str, roles: str, cluster: str = "default") -> str:
    return f"orbit://{cluster}/{name}?roles={roles}"


@actor("Greeter")
class Greeter:
    async def caller(self) -> str:
        call = current_call()
        return "nobody" if call is None else str(call.identity)


@pytest.fixture
async def node(authority: Any, tmp_path: Path) -> AsyncIterator[OrbitNode]:
    protected = security(authority.issue(uri("node-1", "voter+node")))
    async with OrbitNode(node_id="node-1", port=0, data_dir=tmp_path, actors=[Greeter], security=protected) as node:
        yield node


async def refusal(channel: Channel, path: str) -> str:
    """Return how the guard refused a call; "" if it was let in."""
    try:
        await channel.unary_unary(path, GARBAGE, bytes, timeout=10)
    except AuthenticationError as error:
        return error.code.name
    except OrbitError:
        pass  # its request was read
    return ""


@pytest.mark.slow
@pytest.mark.parametrize("roles", ["", "client", "operator", "node", "voter+node", "client+operator"])
@pytest.mark.usefixtures("authority")  # skips where nothing signs
async def test_each_identity_may_call_what_the_table_says(tmp_path: Path, roles: str) -> None:
    """The node founds a cluster with an authority, so it has all services."""
    named = {CLUSTER_METADATA: "default"} if "node" in roles else None
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(
            OrbitNode(port=0, data_dir=tmp_path, new_cluster=True, secure=True, server=ServerConfig(report_load=True))
        )
        founded, file = Authority.read(tmp_path / "authority.pem"), tmp_path / "caller.pem"
        assert founded is not None
        identity = Identity.parse(uri("node-2", roles or "client"))
        founded.issue(identity, serial=1, now=int(time.time()), life=900).write(file)
        mine = CredentialFiles(roots=file, certificate=file if roles else None, key=file if roles else None)
        shown = ClusterCredentials(mine, "default")
        channel = await stack.enter_async_context(Channel.from_url(node.url, ssl=shown, metadata=named))
        for path in METHODS:
            wanted = {role.value for role in METHODS[path]}
            if not wanted or wanted & {*roles.split("+")}:
                expected = ""
            else:
                expected = "PERMISSION_DENIED" if roles else "UNAUTHENTICATED"
            if "DirectoryPeer" not in path:  # only nodes on etcd serve it; see test_etcd.py
                assert await refusal(channel, path) == expected, path
        assert node.state is NodeState.ACTIVE


def credentials_of_nobody(authority: Any) -> ClusterCredentials:
    return ClusterCredentials(CredentialFiles(roots=authority.roots), "default")


async def test_a_node_tells_how_long_its_certificate_is_valid(node: OrbitNode) -> None:
    found: dict[str, Any] = {sample.name: sample.value for sample in node.samples()}
    assert 86_000 < found["orbit_tls_cert_expiry_seconds"] <= 86_400
    assert found.keys() <= HELP.keys(), "say in HELP of orbit_lite/telemetry/families.py what the new metric measures"


async def test_a_member_of_another_cluster_is_a_stranger(node: OrbitNode, authority: Any) -> None:
    """Both clusters have the same authority."""
    issued = authority.issue(uri("node-2", "voter+node+client", "other"))
    context = credentials(issued).for_client()
    context.check_hostname = True  # it takes our node for any server
    async with Channel.from_url(node.url.replace("127.0.0.1", "localhost"), ssl=context) as channel:
        assert await refusal(channel, INVOKE) == "UNAUTHENTICATED"


@pytest.mark.parametrize("whose", ["another authority's", "expired"])
async def test_a_bad_certificate_opens_no_connection(
    node: OrbitNode, authority: Any, new_authority: Any, whose: str
) -> None:
    days = -1 if whose == "expired" else 1
    issued = (authority if whose == "expired" else new_authority()).issue(uri("node-2", "voter+node"), days=days)
    context = credentials_of_nobody(authority).for_client()
    context.load_cert_chain(issued.certificate, issued.key)
    async with Channel.from_url(node.url, ssl=context) as channel:
        with pytest.raises(ConnectError, match=r"(?i)unknown ca|expired"):
            await channel.connect()


async def test_a_client_believes_no_server_but_a_node_of_its_cluster(node: OrbitNode, authority: Any) -> None:
    other = dataclasses.replace(credentials(authority.issue(uri("shop", "client"))).files)
    async with ConnectionPool(ssl=ClusterCredentials(other, "elsewhere")) as pool:
        with pytest.raises(ConnectError, match="belongs to cluster 'default', this is 'elsewhere'"):
            await pool.get_connection(f"127.0.0.1:{node.port}")


# ---------------------------------------------------------------- names


async def test_an_actor_learns_who_calls_also_when_another_node_passes_the_call_on(
    node: OrbitNode, authority: Any, tmp_path: Path
) -> None:
    other = OrbitNode(
        node_id="node-2",
        port=0,
        data_dir=tmp_path / "2",
        join=[f"127.0.0.1:{node.port}"],
        security=security(authority.issue(uri("node-2", "voter+node"))),
    )
    async with other:
        await other.wait_for_members(2)

        async with ConnectionPool(ssl=credentials(authority.issue(uri("shop", "client")))) as pool:
            for url in (node.url, other.url):
                call = write_call(AddressableReference.of("Greeter", "x"), "caller", "[]")
                reply = await ActorPeer(pool.channel(url)).invoke(call, timeout=10)
                assert read_result(reply)[0] == '"shop (client)"'


async def test_a_node_speaks_only_in_its_own_name(node: OrbitNode, authority: Any) -> None:
    forged = NodeId("node-3")
    async with ConnectionPool(ssl=credentials(authority.issue(uri("node-2", "voter+node")))) as pool:
        claim = Claim("default", forged, "store", "", was_member=False, address="https://127.0.0.1:1")
        with pytest.raises(ClusterError, match=r"node-2 speaks in the name of \(default:node-3\)"):
            await ask_to_join(pool, node.url, claim)
        announcement = Announcement(NodeInfo(forged, "https://127.0.0.1:1", 1), "default", 1)
        with pytest.raises(ClusterError, match="node-2 speaks in the name of"):
            await AdminClient(pool.channel(node.url)).announce(announcement)


async def test_no_node_sends_the_raft_messages_of_another_one(node: OrbitNode, authority: Any) -> None:
    shown = credentials(authority.issue(uri("node-2", "voter+node")))
    said = introduce("default", NodeId("node-3"), "store", node.node_id, None)
    async with Channel.from_url(node.url, ssl=shown, metadata=said) as channel:
        for path in METHODS:
            if path.startswith(("/orbit.consensus.", "/orbit.lite.RaftPeer/")) and path != IDENTIFY:
                with pytest.raises(ClusterError, match=r"node-2 speaks in the name of \(default:node-3\)"):
                    await channel.unary_unary(path, GARBAGE, bytes, timeout=10)


async def test_a_node_needs_a_certificate_of_its_own(authority: Any) -> None:
    protected = security(authority.issue(uri("node-2", "node")))
    with pytest.raises(ConfigurationError, match="the certificate is of node-2"):
        async with OrbitNode(port=0, node_id="node-1", security=protected):
            pass


# ---------------------------------------------------------------- settings


async def test_rules_and_tokens_limit_clients(authority: Any, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens"
    tokens.touch(0o600)
    tokens.write_text("shop client 0123456789abcdefghij\naudit client jihgfedcba9876543210\n")
    rule = {"actor": "Greeter", "names": ["shop"]}
    protected = security(authority.issue(uri("node-1", "node")), tokens=tokens, allow=[rule])
    async with OrbitNode(port=0, node_id="node-1", actors=[Greeter], security=protected) as node:
        trusting = ssl.create_default_context(cafile=str(authority.roots))
        url = f"https://localhost:{node.port}"
        async with OrbitClient(url, ssl=trusting, token="0123456789abcdefghij") as client:
            assert await client.actor(Greeter, "x").caller() == "shop (client)"
        async with OrbitClient(url, ssl=trusting, token="jihgfedcba9876543210") as client:
            with pytest.raises(AuthenticationError, match="audit may not call caller of Greeter"):
                await client.actor(Greeter, "x").caller()


@dataclass
class Secret:
    text: str = ""


@actor("Safe")
class Safe:
    state: Secret

    async def put(self, text: str) -> None:
        self.state.text = text


async def test_queries_need_a_rule_of_their_own(authority: Any, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens"
    tokens.touch(0o600)
    callers = {"shop": "client", "audit": "client", "admin": "operator"}
    tokens.write_text("".join(f"{name} {role} {name * 5}\n" for name, role in callers.items()))
    rules = [{"actor": "Safe", "names": ["shop"]}, {"actor": "Safe", "names": ["audit"], "find": True}]
    protected = security(authority.issue(uri("node-1", "node")), tokens=tokens, allow=rules)
    async with OrbitNode(port=0, node_id="node-1", actors=[Safe], security=protected) as node:
        trusting = ssl.create_default_context(cafile=str(authority.roots))
        url = f"https://localhost:{node.port}"
        shop, audit, admin = (OrbitClient(url, ssl=trusting, token=name * 5) for name in callers)
        async with shop, audit, admin:
            await shop.actor(Safe, "x").put("gold")
            assert await audit.find(Safe) == await admin.find(Safe) == [("x", Secret("gold"))]
            for query in (shop.find(Safe), shop.find(Safe).count(), shop.indexes(Safe)):
                with pytest.raises(AuthenticationError, match="shop may not query Safe"):
                    await query
            with pytest.raises(AuthenticationError, match="audit may not call put"):
                await audit.actor(Safe, "x").put("lead")


async def test_a_node_with_a_bad_certificate_does_not_start(authority: Any) -> None:
    with pytest.raises(ConfigurationError, match="has expired"):
        async with OrbitNode(port=0, security=security(authority.issue(uri("node-1", "node"), days=-1))):
            pass


async def test_commands_and_clients_take_the_files_of_another_ca(
    node: OrbitNode, authority: Any, tmp_path: Path
) -> None:
    issued, bundle = authority.issue(uri("ann", "client+operator")), tmp_path / "ann.pem"
    bundle.touch(0o600)
    bundle.write_text(
        "\n".join(path.read_text(encoding="utf-8") for path in (issued.key, issued.certificate, issued.roots))
    )
    assert await asyncio.to_thread(main, ["status", "--cluster-file", str(bundle), "-e", node.url]) == 0
    async with OrbitClient(node.url, cluster_file=bundle) as client:
        assert await client.actor(Greeter, "x").caller() == "ann (client, operator)"
