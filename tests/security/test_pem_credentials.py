"""Certificates, keys and roots from memory, on clients and servers."""

import asyncio
import shutil
import ssl
import subprocess

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.errors import ConfigurationError, ConnectError
from orbit_lite.rpc import BalancedChannel, BlockingChannel, Cardinality, Channel, ConnectionPool, Server
from orbit_lite.security import ClusterCredentials, CredentialFiles, PemCredentials
from orbit_lite.security.signing.tools import with_password
from tests import needs
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening

pytestmark = pytest.mark.pypy


def own(issued):
    return {"certificate": issued.certificate.read_bytes(), "key": issued.key.read_bytes()}


@pytest.fixture(scope="module")
def self_signed(tmp_path_factory):
    """A certificate of a plain `openssl req -x509`, and its key, as text."""
    if not shutil.which("openssl"):
        pytest.skip("it needs the program openssl")
    folder = tmp_path_factory.mktemp("self_signed")
    command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out certificate -subj /CN=alone"
    subprocess.run([*command.split(), "-addext", "subjectAltName=DNS:localhost"], cwd=folder, check=True)
    return {name: (folder / name).read_text(encoding="ascii") for name in ("certificate", "key")}


async def whose_certificate(call):
    await call.recv_message()
    certificate = call.peer.certificate
    await call.send_message(StringValue(certificate["subject"][-1][0][1] if certificate else "nobody"))


def new_server():
    return Server([Service(whose_certificate, Cardinality.UNARY_UNARY)])


async def ask_on(channel):
    return (await channel.unary_unary(PATH, StringValue(), StringValue)).value


async def by_channel(address, **options):
    async with Channel.from_url(address, **options) as channel:
        return await ask_on(channel)


async def by_pool(address, **options):
    async with ConnectionPool(**options) as pool:
        return await ask_on(pool.channel(address))


async def by_balancer(address, **options):
    async with BalancedChannel([address], **options) as channel:
        return await ask_on(channel)


async def by_thread(address, **options):
    async with BlockingChannel.from_url(address, **options) as channel:
        method = channel.unary_unary(PATH, bytes, StringValue.FromString)
        return (await asyncio.to_thread(method, StringValue())).value


async def ask(for_server, for_client, by=by_channel, name="localhost"):
    """Return the common name under which the server knows the client."""
    async with listening(new_server(), ssl=for_server) as server:
        return await by(f"127.0.0.1:{server.port}", ssl=for_client, server_hostname=name)


@pytest.mark.parametrize("by", [by_channel, by_pool, by_balancer, by_thread])
async def test_two_parties_without_a_common_ca_know_each_other(authority, self_signed, by):
    server = PemCredentials(**own(authority.issue()), roots=self_signed["certificate"])
    client = PemCredentials(**self_signed, roots="# Zürich\n".encode() + authority.roots.read_bytes())
    assert await ask(server, client, by) == "alone"


async def test_a_server_without_roots_asks_for_no_certificate(authority, self_signed):
    client = PemCredentials(**self_signed, roots=authority.roots.read_bytes())
    assert await ask(PemCredentials(**own(authority.issue())), client) == "nobody"


@pytest.mark.parametrize("fault", ["none", "other roots", "expired"])
async def test_a_server_with_roots_refuses_a_client_without_a_valid_certificate(authority, new_authority, fault):
    roots = authority.roots.read_bytes()
    issuer = new_authority() if fault == "other roots" else authority
    shown = {} if fault == "none" else own(issuer.issue(days=-1 if fault == "expired" else 1))
    with pytest.raises(ConnectError):
        await ask(PemCredentials(**own(authority.issue()), roots=roots), PemCredentials(**shown, roots=roots))


async def test_a_client_verifies_the_host_name(authority):
    client = PemCredentials(roots=authority.roots.read_bytes())
    with pytest.raises(ConnectError, match="mismatch"):
        await ask(PemCredentials(**own(authority.issue())), client, name="other.test")


async def test_a_client_trusts_the_systems_cas_only_without_roots(authority, self_signed, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.roots))
    server = PemCredentials(**own(authority.issue()))
    assert await ask(server, PemCredentials()) == "nobody"
    with pytest.raises(ConnectError, match="not trusted here"):
        await ask(server, PemCredentials(roots=self_signed["certificate"]))


@needs.unix_sockets
async def test_a_unix_socket_is_encrypted(self_signed, tmp_path):
    credentials = PemCredentials(**self_signed, roots=self_signed["certificate"])
    async with new_server() as server:
        await server.start(path=str(tmp_path / "s"), ssl=credentials)
        assert await by_channel(f"unix:{tmp_path / 's'}", ssl=credentials) == "alone"


async def test_a_server_without_a_certificate_does_not_start(authority):
    async with new_server() as server:
        with pytest.raises(ConfigurationError, match="`certificate` and `key`"):
            await server.start("127.0.0.1", 0, ssl=PemCredentials(roots=authority.roots.read_bytes()))


def test_an_unusable_value_is_refused_at_once_and_not_shown(authority, self_signed):
    key, certificate = self_signed["key"], self_signed["certificate"]
    for arguments, problem in [
        ({"roots": b""}, "`roots` is empty"),
        ({"certificate": certificate, "key": key, "roots": None}, "`roots` is None"),
        ({"roots": "ca.crt"}, "not a path"),
        ({"roots": ssl.PEM_cert_to_DER_cert(certificate)}, "DER"),
        ({"roots": key}, "`roots` must be certificates"),
        ({"roots": certificate.replace("\n", "\\n")}, "real line breaks"),
        ({"key": key}, "both"),
        ({"certificate": certificate}, "both"),
        ({"certificate": certificate, "key": ""}, "`key` is empty"),
        ({"certificate": key, "key": certificate}, "no usable PEM"),
        ({"certificate": certificate, "key": with_password(key, after="a long password")}, "has a password"),
        ({"certificate": own(authority.issue())["certificate"], "key": key}, "belongs to another certificate"),
        ({**own(authority.issue()), "key": own(authority.issue())["key"]}, "belongs to another certificate"),
    ]:
        with pytest.raises(ConfigurationError, match=problem) as raised:
            PemCredentials(**arguments)
        assert key.splitlines()[1] not in str(raised.value)
    with pytest.raises(TypeError, match=r"roots: must be PEM .*read_bytes"):
        PemCredentials(roots=authority.roots)


async def test_the_advice_for_a_self_signed_server_works(self_signed):
    server = PemCredentials(**self_signed)
    with pytest.raises(ConnectError, match=r"pass that certificate as the roots, as in ssl=PemCredentials\(roots="):
        await ask(server, True)
    assert await ask(server, PemCredentials(roots=self_signed["certificate"])) == "nobody"


async def test_the_error_for_an_unknown_ca_says_what_to_pass(authority):
    with pytest.raises(ConnectError, match="pass its CA as the roots"):
        await ask(PemCredentials(**own(authority.issue())), True)


async def test_the_error_for_a_self_signed_client_says_what_the_server_needs(authority, self_signed):
    roots = authority.roots.read_bytes()
    with pytest.raises(ConnectError, match=r"the server's roots must have .* self-signed"):
        await ask(PemCredentials(**own(authority.issue()), roots=roots), PemCredentials(**self_signed, roots=roots))


def test_cluster_credentials_name_the_class_for_another_partys_ca(authority, new_authority):
    issued = authority.issue()
    files = CredentialFiles(certificate=issued.certificate, key=issued.key, roots=new_authority().roots)
    with pytest.raises(ConfigurationError, match="use PemCredentials"):
        ClusterCredentials(files, "shop").load()
