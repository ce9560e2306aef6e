from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.node import NodeConfig
from orbit_lite.records.postgres.address import Address
from orbit_lite.records.postgres.connection import Connection
from orbit_lite.testing.postgres import LocalPostgres


def test_a_url_counts_more_than_the_variables() -> None:
    found = Address.parse("postgres://a%40b@[::1],h:7/shop?sslmode=require", {"PGUSER": "x", "PGPASSWORD": "p"})
    assert found == Address(hosts=(("::1", 5432), ("h", 7)), user="a@b", dbname="shop", password="p", sslmode="require")


@pytest.mark.parametrize("url", ["postgresql://u:hunter2@h/d", "postgresql://h/d?password=hunter2&user=u"])
def test_no_text_has_the_password(url: str) -> None:
    address = Address.parse(url, {})
    assert "hunter2" not in f"{NodeConfig(state=url)!r} {address} {address!r}"


@pytest.mark.parametrize(
    "url",
    [
        "mysql://u:hunter2@h/d",
        "postgresql://u:1/hunter2@h/d",
        "postgresql://u:a@hunter2@h/d",
        "postgresql://u:hunter2@h:99999",
        "postgresql://u:hunter2@h?sslmode=maybe",
        "postgresql://h?password=a&hunter2",
        "postgresql://h?schema=a'b",
        "host=h password=hunter2",
    ],
)
def test_a_wrong_url_is_refused_without_its_password(url: str) -> None:
    with pytest.raises(ConfigurationError, match="must be") as caught:
        NodeConfig(state=url)
    assert "hunter2" not in str(caught.value)


async def is_encrypted(url: str, **environ: str) -> bool:
    with closing(Connection(Address.parse(url, environ), "", lambda _: None, 30)) as connection:
        return await connection.run("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()") == [[True]]


async def test_a_node_tries_each_host_and_takes_none_that_is_read_only_or_lacks_tls(postgres: LocalPostgres) -> None:
    assert not await is_encrypted(postgres.url.replace("@", "@127.0.0.1:1,"))
    assert not await is_encrypted(f"postgresql://?host={postgres.folder}&port={postgres.port}")
    with pytest.raises(OrbitError, match="read-only"):
        await is_encrypted(postgres.url, PGOPTIONS="-c default_transaction_read_only=on")
    with pytest.raises(OrbitError, match="refuses SSL"):
        await is_encrypted(postgres.url, PGSSLMODE="require")


async def test_a_host_that_is_down_does_not_hide_that_another_one_refuses_the_node(postgres: LocalPostgres) -> None:
    with pytest.raises(ConfigurationError, match="does not exist"):
        await is_encrypted(f"postgresql://127.0.0.1:{postgres.port},127.0.0.1:1/misspelt")


@pytest.fixture
def certificate(postgres: LocalPostgres) -> Iterator[Path]:
    """The server's, for localhost. The user `localhost` logs in with it, and `app` with a password."""
    data = postgres.folder / "data"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    command += " -addext subjectAltName=DNS:localhost -keyout server.key -out server.crt"
    subprocess.run(command.split(), cwd=data, check=True, capture_output=True)
    shutil.chown(data / "server.key", data.owner())
    postgres.sql("CREATE USER app PASSWORD 'hunter2'; CREATE USER localhost")

    def restart(settings: str, logins: str) -> None:
        (data / "postgresql.auto.conf").write_text(settings)
        (data / "pg_hba.conf").write_text(f"local all all trust\n{logins}\n")
        postgres.kill()
        postgres.start()

    restart("ssl = on\nssl_ca_file = 'server.crt'", "hostssl all localhost all cert\nhost all app all scram-sha-256")
    yield data / "server.crt"
    restart("", "host all all all trust")


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
async def test_certificates_and_passwords_are_checked(
    postgres: LocalPostgres, certificate: Path, tmp_path: Path
) -> None:
    root, url = str(certificate), f"postgresql://app@localhost:{postgres.port}/postgres"
    (tmp_path / "password").write_text("hunter2\n")
    assert await is_encrypted(f"{url}?password_file={tmp_path}/password&sslrootcert={root}")
    assert await is_encrypted(url, PGPASSWORD="hunter2")
    assert not await is_encrypted(url, PGPASSWORD="hunter2", PGSSLMODE="disable")
    with pytest.raises(ConfigurationError, match="password authentication failed"):
        await is_encrypted(url)
    with pytest.raises(ConfigurationError, match="certificate verify failed"):
        await is_encrypted(url, PGSSLMODE="verify-full")
    by_number = url.replace("localhost", "127.0.0.1")
    with pytest.raises(ConfigurationError, match="mismatch"):
        await is_encrypted(by_number, PGSSLROOTCERT=root)
    assert await is_encrypted(by_number, PGSSLROOTCERT=root, PGSSLMODE="verify-ca", PGPASSWORD="hunter2")
    assert await is_encrypted(f"{url}?user=localhost&sslcert={root}&sslkey={certificate.with_suffix('.key')}")
    with pytest.raises(ConfigurationError, match="requires a valid client certificate"):
        await is_encrypted(f"{url}?user=localhost")
