"""A bare server with `ClusterCredentials`: whom it serves, and which certificates it can present."""

import shutil
import ssl
import subprocess

import pytest

from orbit_lite.errors import ConfigurationError, ConnectError
from orbit_lite.rpc import Channel, ConnectionPool
from orbit_lite.security import ClusterCredentials, CredentialFiles
from tests.helpers.mutual_tls import ask, context, files


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("fault", ["none", "other roots", "expired", "revoked", "other cluster"])
async def test_a_client_without_a_valid_certificate_is_refused(authority, new_authority, fault, version):
    issue = {
        "none": lambda: None,
        "other roots": lambda: new_authority().issue(),
        "expired": lambda: authority.issue(days=-1),
        "revoked": authority.issue,
        "other cluster": lambda: authority.issue("orbit://bank/teller?roles=client"),
    }
    client = context(authority.roots, issue[fault]())
    client.maximum_version = version
    credentials = ClusterCredentials(files(authority.issue()), "shop", is_revoked=lambda _: fault == "revoked")
    with pytest.raises(ConnectError):
        await ask(credentials, client)


async def test_a_refused_client_learns_that_it_needs_a_certificate(authority):
    with pytest.raises(ConnectError, match=r"(?i)certificate.required"):
        await ask(ClusterCredentials(files(authority.issue()), "shop"), context(authority.roots))


@pytest.mark.parametrize("is_required", [True, False])
async def test_a_client_with_a_certificate_is_known_by_it(authority, is_required):
    credentials = ClusterCredentials(files(authority.issue()), "shop", require_client_certificate=is_required)
    assert await ask(credentials, context(authority.roots, authority.issue("spiffe://till"))) == "spiffe://till"


async def test_one_argument_makes_it_one_way(authority):
    credentials = ClusterCredentials(files(authority.issue()), "shop", require_client_certificate=False)
    assert await ask(credentials, context(authority.roots)) == "nobody"


async def test_one_way_tls_still_verifies_a_certificate_that_is_presented(authority, new_authority):
    credentials = ClusterCredentials(files(authority.issue()), "shop", require_client_certificate=False)
    for invalid in (new_authority().issue(), authority.issue(days=-1)):
        with pytest.raises(ConnectError):
            await ask(credentials, context(authority.roots, invalid))
    of_another_cluster = authority.issue("orbit://bank/teller?roles=client")
    assert await ask(credentials, context(authority.roots, of_another_cluster)) == "nobody"


@pytest.fixture(scope="module")
def for_servers(tmp_path_factory):
    """Return a certificate that is only for servers, from a CA of its own."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    folder = tmp_path_factory.mktemp("for_servers")
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for command in (
        f"{request} -keyout ca.key -out ca.crt -subj /CN=public",
        f"{request} -keyout tls.key -out tls.crt -subj /CN=localhost -CA ca.crt -CAkey ca.key"
        " -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost -addext extendedKeyUsage=serverAuth",
    ):
        if subprocess.run(command.split(), cwd=folder, check=False, capture_output=True).returncode:
            pytest.skip("openssl is older than 3.0")
    return CredentialFiles(certificate=folder / "tls.crt", key=folder / "tls.key", roots=folder / "ca.crt")


async def test_a_certificate_for_servers_serves_but_cannot_call(for_servers):
    credentials = ClusterCredentials(for_servers, "shop", require_client_certificate=False)
    assert await ask(credentials, context(for_servers.roots)) == "nobody"
    with pytest.raises(ConfigurationError, match="certificate purpose"):
        credentials.for_client()


async def test_a_public_authority_vouches_for_the_server_but_for_no_client(
    authority, new_authority, for_servers, tmp_path, monkeypatch
):
    credentials = ClusterCredentials(files(for_servers, authority.roots), "shop")
    with pytest.raises(ConfigurationError, match="issuer"):
        credentials.load()
    public = new_authority()
    (tmp_path / "system.pem").write_bytes(for_servers.roots.read_bytes() + public.roots.read_bytes())
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    assert await ask(credentials, context(for_servers.roots, authority.issue("spiffe://till"))) == "spiffe://till"
    with pytest.raises(ConnectError):
        await ask(credentials, context(for_servers.roots, public.issue()))


@pytest.mark.parametrize("client", [None, Channel, ConnectionPool, lambda ssl: ssl.for_client()])
def test_a_renewal_does_not_take_the_certificate_from_a_client(authority, for_servers, tmp_path, client):
    roots = tmp_path / "roots.pem"
    roots.write_bytes(for_servers.roots.read_bytes() + authority.roots.read_bytes())
    issued = authority.issue(into=tmp_path)
    credentials = ClusterCredentials(files(issued, roots), "shop")
    credentials.load()
    if client is not None:
        client(ssl=credentials)
    shutil.copy(for_servers.certificate, issued.certificate)
    shutil.copy(for_servers.key, issued.key)
    assert credentials.refresh() is (client is None)


async def test_a_certificate_for_servers_serves_beside_a_pool_that_never_calls(for_servers):
    credentials = ClusterCredentials(for_servers, "shop", require_client_certificate=False)
    async with ConnectionPool(ssl=credentials):
        assert await ask(credentials, context(for_servers.roots)) == "nobody"
        credentials.load()  # as for a renewal


async def test_a_node_refuses_a_certificate_for_servers_since_it_calls_other_nodes(for_servers):
    from orbit_lite import OrbitNode
    from orbit_lite.security.security_config import SecurityConfig

    security = SecurityConfig(certificate=for_servers.certificate, key=for_servers.key, roots=for_servers.roots)
    with pytest.raises(ConfigurationError, match="certificate purpose"):
        await OrbitNode(port=0, security=security).start()


def test_a_server_with_only_roots_says_what_it_lacks(authority):
    with pytest.raises(ConfigurationError, match="needs a certificate"):
        ClusterCredentials(CredentialFiles(roots=authority.roots), "shop").for_server()
