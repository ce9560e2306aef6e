"""Logins to a real server: passwords, TLS, and the refusals that stop a node."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.connection import Connection
from orbit_lite.actors.store.postgres.login import Login, Refused
from orbit_lite.errors import ConfigurationError, StateUnavailable
from orbit_lite.testing.postgres import LocalPostgres

#: Each user has the password hunter2.
LOGINS = """
local all all trust
hostssl all localhost all cert
hostssl all only_tls all trust
hostnossl all never_tls all trust
host all by_md5 all md5
host all in_clear all password
host all app,changing all scram-sha-256
host all postgres all trust
"""


async def ask(url: str, query: str, **environ: str) -> Any:
    with closing(Connection(Address.parse(url, environ), "", lambda _: None, 30)) as connection:
        [[value]] = await connection.run(query)
        return value


async def is_encrypted(url: str, **environ: str) -> bool:
    return await ask(url, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", **environ)


@pytest.fixture(scope="module")
def server(postgres: LocalPostgres) -> Iterator[LocalPostgres]:
    """A server with `LOGINS`, and a certificate for localhost. The user `localhost` logs in with that."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    with LocalPostgres(fsync="off") as server:
        data = server.folder / "data"
        command = "openssl req -x509 -newkey rsa:2048 -sha384 -nodes -subj /CN=localhost"
        command += " -addext subjectAltName=DNS:localhost -keyout server.key -out server.crt"
        subprocess.run(command.split(), cwd=data, check=True, capture_output=True)
        shutil.chown(data / "server.key", data.owner())
        (data / "server.key").chmod(0o600)
        users = ("app", "changing", "localhost", "only_tls", "never_tls", "in_clear")
        server.sql("; ".join(f"CREATE USER {user} PASSWORD 'hunter2'" for user in users))
        server.sql("SET password_encryption = md5; CREATE USER by_md5 PASSWORD 'hunter2'")
        (data / "postgresql.auto.conf").write_text("ssl = on\nssl_ca_file = 'server.crt'")
        (data / "pg_hba.conf").write_text(LOGINS)
        server.kill()
        server.start()
        yield server


def url_of(server: LocalPostgres, login: str, query: str = "") -> str:
    return f"postgresql://{login}@localhost:{server.port}/postgres?hostaddr=127.0.0.1&{query}"


async def test_a_node_tries_each_host_and_takes_none_that_is_read_only(postgres: LocalPostgres) -> None:
    assert not await is_encrypted(postgres.url.replace("@", "@127.0.0.1:1,"))
    assert not await is_encrypted(f"postgresql://?host={postgres.folder}&port={postgres.port}")
    with pytest.raises(StateUnavailable, match="read-only"):
        await is_encrypted(postgres.url, PGOPTIONS="-c default_transaction_read_only=on")


async def test_a_host_that_is_down_does_not_hide_that_another_one_refuses_the_node(postgres: LocalPostgres) -> None:
    with pytest.raises(ConfigurationError, match="does not exist"):
        await is_encrypted(f"postgresql://127.0.0.1:{postgres.port},127.0.0.1:1/misspelt")


@pytest.mark.slow
async def test_a_url_as_providers_print_it_logs_in(server: LocalPostgres) -> None:
    query = "sslmode=require&channel_binding=require&connect_timeout=30&target_session_attrs=read-write&keepalives=1"
    url = url_of(server, "app:hunter2", f"{query}&application_name=till")
    assert await ask(url, "SELECT current_setting('application_name')") == "till"


async def test_connect_timeout_ends_the_wait_for_a_silent_host(postgres: LocalPostgres) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = Address.parse(f"postgresql://127.0.0.1:{silent.getsockname()[1]}?connect_timeout=1", {})
        connection = Connection(address, "", lambda _: None, timeout=3600)
        with closing(connection), pytest.raises(StateUnavailable, match="timed out"):
            await connection.run("SELECT 1")


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("sslmode=require", "refuses SSL"),
        ("channel_binding=require", "channel_binding=require"),
        ("require_auth=scram-sha-256", "require_auth"),
        ("options=-c%20nosuch%3D1", "unrecognized configuration parameter"),
        ("options=-c%20work_mem%3Dmuch", "invalid value"),
        ("options=-c%20fsync%3Don", "cannot be changed"),
        ("options=nonsense", "invalid command-line argument"),
        ("user=nobody", "does not exist"),
        ("password_file=/no/such/file", "cannot read the password"),
        ("sslrootcert=/no/such/file", "cannot read the certificates"),
    ],
)
async def test_a_refusal_that_waiting_cannot_cure_is_a_mistake_of_configuration(
    postgres: LocalPostgres, query: str, problem: str
) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        await is_encrypted(f"{postgres.url}?{query}")


async def test_a_node_waits_for_a_free_connection(postgres: LocalPostgres) -> None:
    postgres.sql("CREATE USER crowded CONNECTION LIMIT 0")
    with pytest.raises(StateUnavailable, match="too many connections"):
        await is_encrypted(f"{postgres.url}?user=crowded")


@pytest.mark.parametrize(
    ("login", "query", "problem"),
    [
        ("app", "", "put a password"),
        ("app:wrong", "", "password authentication failed"),
        ("localhost", "", "requires a valid client certificate"),
        ("only_tls", "sslmode=disable", "no pg_hba.conf entry"),
        ("never_tls", "sslmode=require", "no pg_hba.conf entry"),
        ("app:hunter2", "sslmode=verify-full", "certificate verify failed"),
        ("app:hunter2", "sslmode=disable&channel_binding=require", "channel_binding"),
        ("by_md5:hunter2", "channel_binding=require", "channel_binding"),
        ("in_clear:hunter2", "channel_binding=require", "channel_binding"),
        ("in_clear:hunter2", "require_auth=!password", "require_auth"),
    ],
)
async def test_a_login_without_what_either_side_demands_is_refused(
    server: LocalPostgres, login: str, query: str, problem: str
) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        await is_encrypted(url_of(server, login, query))


@pytest.mark.parametrize(
    ("login", "query", "has_tls"),
    [
        ("app:hunter2", "", True),
        ("app:hunter2", "channel_binding=disable", True),
        ("app:hunter2", "sslmode=disable", False),
        ("app:hunter2", "sslmode=allow", False),
        ("only_tls", "sslmode=allow", True),
        ("never_tls", "", False),
        ("by_md5:hunter2", "require_auth=md5", True),
        ("in_clear:hunter2", "", True),
    ],
)
async def test_each_method_logs_in(server: LocalPostgres, login: str, query: str, has_tls: bool) -> None:
    assert await is_encrypted(url_of(server, login, query)) is has_tls


async def test_the_versions_of_tls_are_those_of_the_url(server: LocalPostgres) -> None:
    url = url_of(server, "postgres", "ssl_max_protocol_version=TLSv1.2")
    assert await ask(url, "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()") == "TLSv1.2"
    with pytest.raises(ConfigurationError, match="PROTOCOL"):
        await is_encrypted(f"{url}&sslmode=require&ssl_min_protocol_version=TLSv1.3")


async def test_tls_begins_at_once_on_a_server_that_knows_that(server: LocalPostgres) -> None:
    if int(server.sql("SHOW server_version_num")) < 170_000:
        pytest.skip("needs PostgreSQL 17")
    assert await is_encrypted(url_of(server, "app:hunter2", "sslmode=require&sslnegotiation=direct"))


async def test_certificates_are_checked(server: LocalPostgres, tmp_path: Path) -> None:
    root, key = server.folder / "data/server.crt", server.folder / "data/server.key"
    url = url_of(server, "app:hunter2", f"sslrootcert={root}")
    assert await is_encrypted(url)
    by_number = url.replace("localhost", "127.0.0.1")
    with pytest.raises(ConfigurationError, match="mismatch"):
        await is_encrypted(by_number)
    assert await is_encrypted(by_number, PGSSLMODE="verify-ca")

    def openssl(line: str) -> None:
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)

    openssl(f"pkey -in {key} -aes128 -passout pass:sesame -out locked.key")
    by_certificate = url_of(server, "localhost", f"sslcert={root}&sslkey={tmp_path}/locked.key")
    assert await is_encrypted(f"{by_certificate}&sslpassword=sesame")
    with pytest.raises(ConfigurationError, match="cannot read the certificates"):
        await is_encrypted(by_certificate)


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
@pytest.mark.parametrize("signer", ["authority", "server"])
async def test_a_server_with_a_revoked_certificate_is_refused(signer):
    if signer == "server" and ssl.OPENSSL_VERSION_INFO >= (3, 6):
        pytest.skip("this OpenSSL looks up no self-signed certificate in a revocation list")

    def openssl(line):
        subprocess.run(["openssl", *line.split()], cwd=data, check=True, capture_output=True)

    with LocalPostgres(fsync="off") as server:
        data, new = server.folder / "data", "req -x509 -newkey rsa:2048 -nodes"
        if signer == "authority":
            openssl(f"{new} -subj /CN=authority -keyout authority.key -out authority.crt")
            new += " -CA authority.crt -CAkey authority.key"
        openssl(f"{new} -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout server.key -out server.crt")
        shutil.chown(data / "server.key", data.owner())
        (data / "server.key").chmod(0o600)
        (data / "postgresql.auto.conf").write_text("ssl = on")
        server.kill()
        server.start()

        (data / "index").touch()
        (data / "config").write_text("[ca]\ndefault_ca = ours\n[ours]\ndatabase = index\ndefault_md = sha256\n")
        for step in ("-gencrl -crldays 1 -out before", "-revoke server.crt", "-gencrl -crldays 1 -out after"):
            openssl(f"ca -config config -cert {signer}.crt -keyfile {signer}.key {step}")
        url = url_of(server, "postgres", f"sslrootcert={data}/{signer}.crt")
        assert await is_encrypted(url, PGSSLCRL=str(data / "before"))
        with pytest.raises(ConfigurationError, match="revoked"):
            await is_encrypted(url, PGSSLCRL=str(data / "after"))


async def test_passwords_come_from_files(
    server: LocalPostgres, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "password").write_bytes("hunter2\r\n\r\n".encode("utf-8-sig"))
    assert await is_encrypted(url_of(server, "app", "password_file=~/password"))
    (tmp_path / "password").write_bytes("hunter2".encode("utf-16"))
    with pytest.raises(ConfigurationError, match="~/password is not UTF-8"):
        await is_encrypted(url_of(server, "app", "password_file=~/password"))
    (tmp_path / ".pgpass").write_text(
        "# shop\nother:*:*:*:wrong\n*:*:*:nobody:wrong\nlocalhost:*:postgres:app:hun\\ter2\n"
    )
    (tmp_path / ".pgpass").chmod(0o644)
    with pytest.raises(ConfigurationError, match="put a password"):
        await is_encrypted(url_of(server, "app"))
    (tmp_path / ".pgpass").chmod(0o600)
    assert await is_encrypted(url_of(server, "app"))


#: One of each kind that SASLprep maps, normalizes or prohibits, or checks for its direction.
TRICKY = "a1 \t\x7f\x85\xa0\xad\xaaä\u0308\u0340\u05d0\u0627\u200b\u200e"
TRICKY += "\u2168\ufb01\ufb1d\ue000\ufffd\u1d2c\U0001f511\U0002f868"


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(st.text(TRICKY, min_size=1, max_size=4).map(str.encode))
@example("key\U0001f511".encode())
@example("a\u200bb\xad\ufb01".encode())
@example("\u05d01".encode())
@example("\xad".encode())
@example("\xaa\u0340".encode())
@example(b"tab\t")
def test_every_password_that_the_server_takes_logs_in(server: LocalPostgres, password: bytes) -> None:
    escaped = "".join(f"\\x{byte:02x}" for byte in password)
    server.sql(f"SET password_encryption = 'scram-sha-256'; ALTER USER changing PASSWORD E'{escaped}'")
    assert asyncio.run(is_encrypted(url_of(server, f"changing:{quote(password, safe='')}")))


async def test_a_password_in_latin_1_with_few_iterations_logs_in(server: LocalPostgres) -> None:
    salt = bytes(16)
    salted = hashlib.pbkdf2_hmac("sha256", b"gr\xfcn", salt, 10)
    keys = (
        hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest(),
        hmac.digest(salted, b"Server Key", "sha256"),
    )
    stored = "SCRAM-SHA-256$10:{}${}:{}".format(*(base64.b64encode(part).decode() for part in (salt, *keys)))
    server.sql(f"ALTER USER changing PASSWORD '{stored}'")
    assert await is_encrypted(url_of(server, "changing:gr%FCn"))


@pytest.mark.parametrize("verdict", [b"\0\0\0\0", b"\0\0\0\x0cv=AAAA"], ids=["none", "wrong"])
def test_a_server_must_prove_that_it_knows_the_password(verdict: bytes) -> None:
    login = Login(Address.parse("postgresql://", {}), b"hunter2", None, b"ours")
    login.answer(b"\0\0\0\x0aSCRAM-SHA-256\0\0")
    login.answer(b"\0\0\0\x0br=ourstheirs,s=AAAA,i=1")
    with pytest.raises(Refused, match="not proved"):
        login.answer(verdict)
    assert not login.is_done
