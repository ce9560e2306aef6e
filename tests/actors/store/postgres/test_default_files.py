"""A node follows libpq's files in ~/.postgresql. The installed psql is the oracle."""

import shutil
import subprocess
from contextlib import closing

import pytest

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.errors import ConfigurationError
from orbit_lite.testing.postgres import LocalPostgres, find_postgres
from tests import needs

pytestmark = [needs.posix_files, pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")]

NEW = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
SIGNED = f"{NEW} -addext basicConstraints=CA:FALSE"
CA = "ca -config config -cert ca.crt -keyfile ca.key"
LOGINS = """
local all all trust
hostssl all by_certificate all cert
hostssl all only_tls all trust
host all postgres all trust
"""
IS_ENCRYPTED = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
#: What a user has in ~/.postgresql, as copies of the server's files.
HOMES = {
    "nothing": {},
    "the CA": {"root.crt": "ca.crt"},
    "another CA": {"root.crt": "other.crt"},
    "an empty list": {"root.crt": "ca.crt", "root.crl": "empty.crl"},
    "a revocation": {"root.crt": "ca.crt", "root.crl": "revoked.crl"},
    "only a revocation": {"root.crl": "revoked.crl"},
    "a certificate": {"root.crt": "ca.crt", "postgresql.crt": "client.crt", "postgresql.key": "client.key"},
    "a foreign certificate": {"root.crt": "ca.crt", "postgresql.crt": "other.crt", "postgresql.key": "other.key"},
    "a certificate without its key": {"root.crt": "ca.crt", "postgresql.crt": "client.crt"},
    "only a key": {"postgresql.key": "client.key"},
}


@pytest.fixture(scope="module")
def server(postgres):
    """A server with a certificate for localhost, and for db.test."""
    with LocalPostgres(fsync="off") as server:
        data = server.folder / "data"
        (data / "index").touch()
        (data / "config").write_text("[ca]\ndefault_ca=ca\ndatabase=index\ndefault_md=sha256\n", encoding="utf-8")
        for line in (
            f"{NEW} -subj /CN=ca -keyout ca.key -out ca.crt",
            f"{NEW} -subj /CN=other -keyout other.key -out other.crt",
            f"{SIGNED} -CA ca.crt -CAkey ca.key -subj /CN=by_certificate -keyout client.key -out client.crt",
            f"{SIGNED} -CA ca.crt -CAkey ca.key -subj /CN=db -keyout server.key -out server.crt"
            " -addext subjectAltName=DNS:localhost,DNS:db.test",
            f"{CA} -gencrl -crldays 1 -out empty.crl",
            f"{CA} -revoke server.crt",
            f"{CA} -gencrl -crldays 1 -out revoked.crl",
        ):
            subprocess.run(["openssl", *line.split()], cwd=data, check=True, capture_output=True)
        shutil.chown(data / "server.key", data.owner())
        server.sql("CREATE USER by_certificate; CREATE USER only_tls")
        # With TLS 1.3, the refusal of a client's certificate races with a reset, for psql too.
        settings = "ssl = on\nssl_ca_file = 'ca.crt'\nssl_max_protocol_version = 'TLSv1.2'"
        (data / "postgresql.auto.conf").write_text(settings, encoding="utf-8")
        (data / "pg_hba.conf").write_text(LOGINS, encoding="utf-8")
        server.kill()
        server.start()
        yield server


@pytest.fixture
def move_in(server, tmp_path, monkeypatch):
    def move_in(home):
        monkeypatch.setenv("HOME", str(tmp_path))
        (tmp_path / ".postgresql").mkdir()
        for name, source in HOMES[home].items():
            shutil.copy(server.folder / "data" / source, tmp_path / ".postgresql" / name)

    return move_in


def url_of(server, query, user="postgres", host="localhost"):
    query = query.replace("$data", str(server.folder / "data"))
    return f"postgresql://{user}@{host}:{server.port}/postgres?hostaddr=127.0.0.1&{query}"


async def by_node(url):
    with closing(Connection(Address.parse(url, {}), "", lambda _: None, 30)) as connection:
        try:
            [[is_encrypted]] = await connection.run(IS_ENCRYPTED)
        except ConfigurationError:
            return "refused"
    return "encrypted" if is_encrypted else "plain"


def by_psql(url):
    command = [find_postgres() / "psql", "-XAtwc", IS_ENCRYPTED, url]
    answer = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    return {"t": "encrypted", "f": "plain", "": "refused"}[answer]


@pytest.mark.slow
@pytest.mark.parametrize("home", HOMES)
async def test_a_node_connects_as_psql_does(server, move_in, home):
    move_in(home)
    modes = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
    users = ("postgres", "only_tls", "by_certificate")
    urls = [url_of(server, f"sslmode={mode}", user) for mode in modes for user in users]
    urls += [url_of(server, f"sslmode={mode}", host="127.0.0.1") for mode in modes]  # not in the certificate
    urls += [
        url_of(server, "sslmode=verify-full&sslrootcert=$data/ca.crt"),
        url_of(server, "sslmode=require&sslcrl=$data/empty.crl"),
        url_of(server, "sslmode=require&sslcert=$data/client.crt", "by_certificate"),
    ]
    assert {url: await by_node(url) for url in urls} == {url: by_psql(url) for url in urls}


@pytest.mark.slow
@pytest.mark.parametrize("home", ["another CA", "a revocation", "a foreign certificate"])
async def test_a_failed_check_never_leads_to_plain_text_on_a_network(server, move_in, home):
    move_in(home)
    session = Connection(Address.parse(url_of(server, "", host="db.test"), {}), "", lambda _: None, 30)
    with closing(session), pytest.raises(ConfigurationError, match=r"Like psql, the node uses .*\.postgresql"):
        await session.run("SELECT 1")
    advised = "sslrootcert=$data/ca.crt&sslcrl=$data/empty.crl&sslcertmode=disable"
    assert await by_node(url_of(server, advised, host="db.test")) == "encrypted"


@pytest.mark.parametrize("home", ["another CA", "a certificate without its key"])
async def test_the_files_do_not_matter_to_a_server_without_tls(postgres, move_in, home):
    move_in(home)
    assert await by_node(url_of(postgres, "", host="db.test")) == "plain"
