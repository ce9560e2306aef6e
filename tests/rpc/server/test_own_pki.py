"""`ClusterCredentials` with the certificates of an ordinary PKI, and without a node."""

import asyncio
import shutil
import ssl
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

import orbit_lite.grpcio as grpc
from orbit_lite import ConfigurationError, ConnectError
from orbit_lite.cli.develop.call_target import tls_of
from orbit_lite.rpc import Channel, ConnectionPool, Server
from orbit_lite.rpc.tls import FixedCredentials, client_context
from orbit_lite.security import ClusterCredentials, CredentialFiles, PemCredentials
from tests.helpers.loopback import listening
from tests.helpers.mutual_tls import ask, context, files

pytestmark = pytest.mark.pypy


@pytest.fixture(scope="module")
def issue(tmp_path_factory):
    """Return a function that issues a certificate from `company`, or from its intermediate CAs `team` and `others`."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    folder = tmp_path_factory.mktemp("pki")
    (folder / "config").write_text("[req]\ndistinguished_name=office\n[office]\nCN=office\n")

    def make(name, names="", *, by="team", is_ca=False, only=""):
        command = (
            f"openssl req -config config -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        )
        command += f" -keyout {name}.key -out {name}.crt -addext basicConstraints=CA:{str(is_ca).upper()}"
        command += f" -CA {by}.crt -CAkey {by}.key" if by else ""
        command += f" -addext nameConstraints=critical,permitted;DNS:{only}" if only else ""
        if names:
            (folder / "names").write_text(f"{(folder / 'config').read_text()}[names]\nsubjectAltName={names}\n")
            command = command.replace("-config config", "-config names -extensions names")
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        certificate = folder / f"{name}.crt"
        roots = folder / f"{by}.crt"
        if not is_ca:
            certificate.write_text(certificate.read_text() + roots.read_text())
        return CredentialFiles(certificate=certificate, key=folder / f"{name}.key", roots=roots)

    try:
        for name, by in ("company", ""), ("team", "company"), ("others", "company"):
            make(name, by=by, is_ca=True)
    except subprocess.CalledProcessError:
        pytest.skip("openssl is older than 3.0")
    return make


@asynccontextmanager
async def serving(own):
    async with listening(Server([]), ssl=ClusterCredentials(own, "shop", require_client_certificate=False)) as server:
        yield server.port


async def refusal(port, credentials, host):
    """Return why a client refuses the server as `host`, or ""."""
    async with Channel("127.0.0.1", port, ssl=credentials, server_hostname=host) as channel:
        try:
            await channel.connect()
        except ConnectError as error:
            return error.message
    return ""


def only_roots(roots):
    return ClusterCredentials(CredentialFiles(roots=roots), "shop")


async def test_a_session_serves_only_the_name_that_it_has_verified(authority):
    own = files(authority.issue(dns="shop.example"))
    async with serving(own) as port:
        for shared in ClusterCredentials(own, "shop"), FixedCredentials(context(own.roots)), only_roots(own.roots):
            for _ in range(2):
                assert await refusal(port, shared, "shop.example") == ""
                assert "not valid for 'bank.example'" in await refusal(port, shared, "bank.example")


async def test_pooled_and_reserved_connections_serve_only_the_name_that_they_have_verified(issue):
    own = issue("shop", "DNS:shop.example,IP:127.0.0.1")
    async with serving(own) as port, ConnectionPool(ssl=ClusterCredentials(own, "shop")) as pool:
        for channel_to in pool.channel, pool.reserve:
            await channel_to(f"https://127.0.0.1:{port} (shop.example)").connect()
            with pytest.raises(ConnectError, match="not valid for"):
                await channel_to(f"https://127.0.0.1:{port} (bank.example)").connect()


@pytest.mark.parametrize(
    "names",
    [
        "",
        "DNS:*.shop.example",
        "DNS:*.example,DNS:a*.shop.example,DNS:a.*.example,DNS:*,DNS:127.0.0.1,DNS:*.0.0.1,DNS:Bank.Example",
        "IP:127.0.0.1,IP:::1",
        "DNS:xn--bcher-kva.shop.example,URI:bank.example,dirName:office",
    ],
)
async def test_a_client_with_only_roots_accepts_the_same_hosts_as_openssl(issue, names):
    own = issue("shop.example", names)
    hosts = ["shop.example", "shop.example.", "bank.example", "ashop.example", "localhost", "127.0.0.1", "::1", "::2"]
    hosts += [f"{label}.shop.example" for label in ("a", "AB", "a.b", "a_b", "bücher")]
    ours = only_roots(own.roots)
    oracle = client_context(str(own.roots))
    async with serving(own) as port:
        accepted = [host for host in hosts if not await refusal(port, ours, host)]
        assert accepted == [host for host in hosts if not await refusal(port, oracle, host)]
    assert accepted


@pytest.mark.parametrize(
    ("uri", "host", "reason"),
    [
        ("orbit://shop/node-1?roles=node", "elsewhere", ""),
        ("orbit://shop/till?roles=client", "localhost", "the server is no node of cluster 'shop'"),
        ("orbit://bank/node-1?roles=node", "localhost", "node-1 belongs to cluster 'bank', this is 'shop'"),
    ],
)
async def test_a_server_with_an_identity_must_be_a_node_whatever_its_host(authority, uri, host, reason):
    async with serving(files(authority.issue(uri))) as port:
        assert (await refusal(port, only_roots(authority.roots), host)).removeprefix("cannot connect: ") == reason


async def test_a_member_of_a_cluster_accepts_no_server_by_its_host(authority):
    member = ClusterCredentials(files(authority.issue("orbit://shop/node-1?roles=node")), "shop")
    async with serving(files(authority.issue())) as port:
        assert "no node" in await refusal(port, member, "localhost")


async def test_an_intermediate_ca_admits_its_own_clients_and_not_those_of_its_sibling(issue):
    server = ClusterCredentials(issue("shop", "DNS:localhost"), "shop")
    assert await ask(server, ClusterCredentials(issue("till", "dirName:office"), "shop")) == "till"
    stranger = issue("stranger", by="others")
    client = client_context(str(server.files.roots))
    client.load_cert_chain(stranger.certificate, stranger.key)
    with pytest.raises(ConnectError):
        await ask(server, client)


def bundle(folder, *authorities):
    (folder / "bundle").write_text("".join(authority.read_text() for authority in authorities))
    return folder / "bundle"


@pytest.fixture(scope="module")
def limited(issue):
    """Return the files of a root CA that is only for localhost, and of its intermediate CA `issuing`."""
    root = issue("limited", by="", is_ca=True, only="localhost")
    return root.certificate, issue("issuing", by="limited", is_ca=True).certificate


@pytest.mark.parametrize("cross_signed", [None, "first", "last"])
async def test_the_limits_of_a_root_hold_beside_its_intermediate(issue, limited, cross_signed, tmp_path, caplog):
    authorities = limited
    if cross_signed:  # by a CA that the file lacks
        command = "openssl x509 -in limited.crt -CA company.crt -CAkey company.key -out crossed.crt"
        await asyncio.to_thread(subprocess.run, command.split(), cwd=limited[0].parent, check=True)
        crossed = limited[0].with_name("crossed.crt")
        authorities = (crossed, *limited) if cross_signed == "first" else (*limited, crossed)
    inside, outside = issue("inside", "DNS:localhost", by="issuing"), issue("outside", "DNS:bank.test", by="issuing")
    ours = ClusterCredentials(replace(inside, roots=bundle(tmp_path, *authorities)), "shop")
    assert await ask(ours, context(limited[0], inside)) == "localhost"
    with pytest.raises(ConnectError):
        await ask(ours, context(limited[0], outside))
    async with serving(outside) as port:
        assert "subtree" in await refusal(port, ours, "bank.test")
    assert "without its root" not in caplog.text


async def test_a_file_that_also_has_an_intermediate_without_its_root_works_and_warns(issue, limited, tmp_path, caplog):
    own = issue("shop", "DNS:localhost")
    ours = ClusterCredentials(replace(own, roots=bundle(tmp_path, *limited, own.roots)), "shop")
    assert await ask(ours, ours) == "localhost"
    [warning] = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert "'team' without its root" in warning
    assert "'limited'" in warning


async def test_a_root_alone_keeps_its_limits_beside_the_intermediate_of_another(issue, limited, tmp_path, caplog):
    own = issue("shop", "DNS:localhost")
    ours = ClusterCredentials(replace(own, roots=bundle(tmp_path, limited[0], own.roots)), "shop")
    company = own.roots.with_name("company.crt")
    assert await ask(ours, context(company, issue("inside", "DNS:localhost", by="issuing"))) == "localhost"
    with pytest.raises(ConnectError):
        await ask(ours, context(company, issue("outside", "DNS:bank.test", by="issuing")))
    assert "without its root" not in caplog.text


async def by_drop_in(port, host, credentials):
    options = [("grpc.ssl_target_name_override", host)]
    async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
        with pytest.raises(grpc.RpcError) as raised:
            await channel.unary_unary("/no.Such/Method")(b"")
    return "" if raised.value.code() is grpc.StatusCode.UNIMPLEMENTED else raised.value.details()


#: Each takes the server's port and name, and a file of roots. It returns why the client refuses the server, or "".
TRUSTING = {
    "pem": lambda port, host, roots: refusal(port, PemCredentials(roots=roots.read_bytes()), host),
    "files": lambda port, host, roots: refusal(port, only_roots(roots), host),
    "call": lambda port, host, roots: refusal(port, tls_of(None, None, roots), host),
    "drop-in": lambda port, host, roots: by_drop_in(port, host, grpc.ssl_channel_credentials(roots.read_bytes())),
}


@pytest.fixture(scope="module")
def known(issue, limited):
    """Return servers' credentials, and a folder in which each file `NAME.crt` has one certificate."""
    issue("unit", is_ca=True)
    servers = {
        "web": issue("web", "DNS:localhost"),
        "sibling": issue("sibling", "DNS:localhost"),
        "deep": issue("deep", "DNS:localhost", by="unit"),
        "within": issue("within", "DNS:localhost", by="issuing"),
        "beyond": issue("beyond", "DNS:bank.test", by="issuing"),
    }
    folder = limited[0].parent
    for name, own in servers.items():
        chain = own.certificate.read_text()
        own.certificate.write_text("".join(chain.partition("-----END CERTIFICATE-----\n")[:2]))
        (folder / f"{name}.chain").write_text(chain)
        servers[name] = replace(own, certificate=folder / f"{name}.chain")
    return servers, folder


@pytest.mark.parametrize(
    ("roots", "server", "host", "reason"),
    [
        ("team", "web", "localhost", ""),
        ("web", "web", "localhost", ""),
        ("web team", "web", "localhost", ""),
        ("web team company", "web", "localhost", ""),
        ("deep unit team", "deep", "localhost", ""),
        ("team within", "web", "localhost", ""),
        ("limited web", "web", "localhost", ""),
        ("web", "web", "bank.test", "not valid for"),
        ("web", "sibling", "localhost", "unable to get local issuer"),
        ("others", "web", "localhost", "unable to get local issuer"),
        # The limits of a root hold, whatever else the file has.
        ("limited web", "beyond", "bank.test", "subtree"),
        ("limited issuing", "beyond", "bank.test", "subtree"),
        ("limited issuing web", "beyond", "bank.test", "subtree"),
        ("limited issuing web", "within", "localhost", ""),
        ("limited issuing web team", "web", "localhost", "unable to get issuer"),
        ("limited issuing web team company", "web", "localhost", ""),
    ],
)
@pytest.mark.parametrize("client", TRUSTING)
async def test_a_client_trusts_each_certificate_in_its_roots(  # noqa: PLR0917  # a row of the table
    known, tmp_path, client, roots, server, host, reason
):
    servers, folder = known
    trusted = bundle(tmp_path, *(folder / f"{name}.crt" for name in roots.split()))
    async with serving(servers[server]) as port:
        problem = await TRUSTING[client](port, host, trusted)
    assert reason in problem
    assert bool(problem) == bool(reason)


@pytest.mark.parametrize("client", TRUSTING)
async def test_a_servers_own_certificate_is_not_trusted_once_it_has_expired(authority, client):
    expired = authority.issue(days=-1)
    async with Server([]) as server:
        shown = PemCredentials(certificate=expired.certificate.read_bytes(), key=expired.key.read_bytes())
        await server.start("127.0.0.1", 0, ssl=shown)
        assert "has expired" in await TRUSTING[client](server.port, "localhost", expired.certificate)


async def test_the_error_for_a_chain_that_ends_too_early_says_what_to_add(known, tmp_path):
    servers, folder = known
    trusted = bundle(tmp_path, *(folder / f"{name}.crt" for name in ("limited", "issuing", "web", "team")))
    async with serving(servers["web"]) as port:
        assert "add the root of that CA" in await TRUSTING["pem"](port, "localhost", trusted)


async def test_credentials_in_both_roles_trust_a_chain_in_their_roots_only_as_a_client(known):
    own = known[0]["web"]
    chain = own.certificate.read_bytes()
    ours = PemCredentials(certificate=chain, key=own.key.read_bytes(), roots=chain)
    async with serving(own) as port:
        assert await refusal(port, ours, "localhost") == ""
    with pytest.raises(ConnectError, match=r"(?i)unknown.ca"):
        await ask(ours, ours)


def test_the_drop_in_takes_roots_beside_truststore(authority, monkeypatch):
    monkeypatch.setattr(ssl, "SSLContext", pytest.importorskip("truststore").SSLContext)
    grpc.secure_channel("127.0.0.1:1", grpc.ssl_channel_credentials(authority.roots.read_bytes())).close()


def test_the_chain_of_a_certificate_is_not_trusted_by_itself(issue, tmp_path):
    own = issue("shop")
    shutil.copy(own.certificate, tmp_path / "copy")
    for roots in own.certificate, tmp_path / "copy":
        with pytest.raises(ConfigurationError, match="ends at an intermediate CA"):
            ClusterCredentials(replace(own, roots=roots), "shop").load()


async def test_a_node_trusts_no_intermediate_ca_without_its_root(issue):
    from orbit_lite import OrbitNode
    from orbit_lite.security.security_config import SecurityConfig

    own = issue("shop")
    with pytest.raises(ConfigurationError, match="ends at an intermediate CA"):
        await OrbitNode(
            port=0, security=SecurityConfig(certificate=own.certificate, key=own.key, roots=own.roots)
        ).start()


def test_an_expired_certificate_of_a_public_ca_is_called_expired(authority, new_authority, monkeypatch):
    public = new_authority()
    monkeypatch.setenv("SSL_CERT_FILE", str(public.roots))
    for expired in public.issue(days=-1), authority.issue(days=-1, serves=False):
        with pytest.raises(ConfigurationError, match="has expired"):
            ClusterCredentials(files(expired, authority.roots), "shop").load()


def broken_list(serial):
    raise TimeoutError("the list is away")


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_an_exception_in_a_servers_handshake_ends_it_and_is_logged(authority, caplog, version):
    own = files(authority.issue())
    client = context(own.roots, own)
    client.maximum_version = version
    with pytest.raises(ConnectError) as raised:
        await ask(ClusterCredentials(own, "shop", is_revoked=broken_list), client)
    assert "says nothing" not in raised.value.message
    logged = [(record.name, str(record.exc_info[1])) for record in caplog.records if record.exc_info]
    assert logged == [("orbit_lite.rpc", "the list is away")]


async def test_an_exception_in_a_clients_handshake_is_named_in_its_error(authority):
    own = files(authority.issue())
    async with serving(own) as port:
        assert "the list is away" in await refusal(
            port, ClusterCredentials(own, "shop", is_revoked=broken_list), "localhost"
        )
