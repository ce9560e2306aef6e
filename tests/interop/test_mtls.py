"""Certificates on both sides, with grpcio and the `openssl` program at the other end."""

from __future__ import annotations

import asyncio
import importlib
import shutil
import ssl
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.node import NodeConfig, OrbitNode
from orbit_lite.node.local import NodeState
from orbit_lite.rpc import Channel
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from orbit_lite.security.security_config import SecurityConfig
from tests.helpers.tls import server_context

pytestmark = pytest.mark.server

HEALTH, DRAIN = "/grpc.health.v1.Health/Check", "/orbit.lite.NodeAdmin/Drain"


@pytest.fixture
async def node(authority: Any) -> AsyncIterator[OrbitNode]:
    issued = authority.issue("orbit://default/node-1?roles=node")
    files = SecurityConfig(certificate=issued.certificate, key=issued.key, roots=issued.roots)
    async with OrbitNode(NodeConfig(port=0, security=files), node_id="node-1") as node:
        yield node


@pytest.fixture
def grpc() -> Any:
    pytest.importorskip("grpc", reason="grpcio has no wheel for this Python")
    importlib.import_module("grpc.aio")
    return importlib.import_module("grpc")


def shown(grpc: Any, issued: Any) -> Any:
    return grpc.ssl_channel_credentials(*(path.read_bytes() for path in (issued.roots, issued.key, issued.certificate)))


async def ask(grpc: Any, node: OrbitNode, credentials: Any, path: str) -> str:
    """Return the status of a call without a message."""
    async with grpc.aio.secure_channel(f"localhost:{node.port}", credentials) as channel:
        try:
            await channel.unary_unary(path)(b"", timeout=10)
        except grpc.RpcError as error:
            return str(error.code().name)
    return "OK"


async def test_grpcio_shows_us_its_certificate(node: OrbitNode, authority: Any, grpc: Any) -> None:
    operator = shown(grpc, authority.issue("orbit://default/ann?roles=operator"))
    client = shown(grpc, authority.issue("orbit://default/shop?roles=client"))
    status = "/orbit.lite.NodeAdmin/GetStatus"
    assert await ask(grpc, node, operator, status) == "OK"
    assert await ask(grpc, node, client, status) == "PERMISSION_DENIED"
    assert (
        await ask(grpc, node, grpc.ssl_channel_credentials(authority.roots.read_bytes()), status) == "UNAUTHENTICATED"
    )


@pytest.mark.parametrize(
    "path",
    [
        DRAIN[1:],
        "/" + DRAIN,
        DRAIN + "/",
        DRAIN + "?x",
        DRAIN.lower(),
        DRAIN.replace("D", "%44"),
        "/." + DRAIN,
        "/",
        "*",
    ],
)
async def test_no_spelling_of_a_path_gets_past_the_table(node: OrbitNode, authority: Any, grpc: Any, path: str) -> None:
    client = shown(grpc, authority.issue("orbit://default/shop?roles=client"))
    assert await ask(grpc, node, client, path) not in {"OK", "DEADLINE_EXCEEDED"}
    assert node.state is NodeState.ACTIVE


async def test_we_show_grpcio_our_certificate(authority: Any, grpc: Any) -> None:
    async def tell(_: bytes, context: Any) -> bytes:
        names = context.auth_context()["x509_subject_alternative_name"]
        return b" ".join(names)

    server = grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(tell)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Names", {"Tell": handler}),))
    issued, uri = authority.issue("orbit://default/node-2?roles=node"), "orbit://default/shop?roles=client"
    pair = issued.key.read_bytes(), issued.certificate.read_bytes()
    needed = grpc.ssl_server_credentials([pair], issued.roots.read_bytes(), require_client_auth=True)
    port = server.add_secure_port("localhost:0", needed)
    await server.start()
    own = authority.issue(uri)
    files = CredentialFiles(certificate=own.certificate, key=own.key, roots=own.roots)
    async with Channel.from_url(f"localhost:{port}", ssl=ClusterCredentials(files, "default")) as channel:
        assert uri.encode() in await channel.unary_unary("/test.Names/Tell", b"", bytes)
    await server.stop(0)


# ---------------------------------------------------------------- openssl


async def s_client(node: OrbitNode, *options: object) -> str:
    """Return what `openssl s_client` says about a connection."""
    if shutil.which("openssl") is None:
        pytest.skip("there is no openssl program")
    command = ["openssl", "s_client", "-connect", f"127.0.0.1:{node.port}", *map(str, options)]
    run = await asyncio.to_thread(subprocess.run, command, input=b"", capture_output=True, timeout=20)
    return (run.stdout + run.stderr).decode("utf-8", "replace")


async def test_openssl_verifies_us_and_agrees_to_h2(node: OrbitNode, authority: Any) -> None:
    found = await s_client(node, "-alpn", "h2", "-CAfile", authority.roots, "-verify_hostname", "localhost")
    assert "ALPN protocol: h2" in found
    assert "Verify return code: 0 (ok)" in found
    assert "Requested Signature Algorithms" in found, "it asks for a certificate"


@pytest.mark.parametrize("version", ["-tls1", "-tls1_1"])
async def test_old_versions_are_refused(node: OrbitNode, version: str) -> None:
    found = await s_client(node, version, "-cipher", "ALL:@SECLEVEL=0")
    assert "Cipher is (NONE)" in found or "Cipher    : 0000" in found


async def test_a_client_that_wants_another_protocol_is_dropped(node: OrbitNode, authority: Any) -> None:
    found = await s_client(node, "-alpn", "http/1.1", "-CAfile", authority.roots)
    assert "ALPN protocol: http/1.1" not in found


async def test_keys_of_a_client_are_no_servers(authority: Any, tmp_path: Path) -> None:
    """Its certificate says that only clients may use it, and so OpenSSL refuses it."""
    issued = authority.issue("orbit://default/node-1?roles=node", serves=False)
    context = server_context(issued)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    files = CredentialFiles(roots=authority.roots)
    client = ClusterCredentials(files, "default").for_client().wrap_bio(to_client, to_server, server_hostname="x")
    server = context.wrap_bio(to_server, to_client, server_side=True)
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    with pytest.raises(ssl.SSLWantReadError):
        server.do_handshake()
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        client.do_handshake()
