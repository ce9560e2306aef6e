"""The authority of a cluster, with each program that can sign."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.model import Identity, Role
from orbit_lite.security.authority import Authority, draw_serial
from orbit_lite.security.certificates import Pair
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.signing import tools as signing
from tests import needs

pytestmark = pytest.mark.quick

DAY = 86_400
NODE = Identity("shop", "nödé 1", frozenset({Role.NODE, Role.VOTER}))
CLIENT = Identity("shop", "web", frozenset({Role.CLIENT}))


#: Gives any openssl the default of LibreSSL 3.3, which macOS has: new keys spell out the parameters of their curve.
LIKE_LIBRESSL = """#!/bin/sh
case "$*" in
    *ec_param_enc*) ;;
    *ec_paramgen_curve*) set -- "$@" -pkeyopt ec_param_enc:explicit ;;
esac
exec "{openssl}" "$@"
"""


@pytest.fixture(params=["openssl", pytest.param("like LibreSSL", marks=needs.shell), "cryptography"], autouse=True)
def _program(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    """Let only one of the programs sign."""
    wanted = request.param
    if wanted != "cryptography" and shutil.which("openssl") is None:
        pytest.skip("there is no openssl program")
    if wanted == "like LibreSSL":
        (tmp_path / "openssl").write_text(LIKE_LIBRESSL.format(openssl=shutil.which("openssl")), encoding="utf-8")
        (tmp_path / "openssl").chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path))
    if wanted == "cryptography":
        if find_spec("cryptography") is None:
            pytest.skip("the package cryptography is not installed")
        monkeypatch.setenv("PATH", "")
    signing._openssl.cache_clear()
    yield
    monkeypatch.undo()
    signing._openssl.cache_clear()


@pytest.fixture
def now() -> int:
    import time

    return int(time.time())


Shake = Callable[[ClusterFile, ClusterFile], dict[str, object]]


@pytest.fixture
def shake(tmp_path: Path) -> Shake:
    """Return a function that shakes hands in memory, and returns what the client sees of the server's certificate."""

    def context(file: ClusterFile, *, server: bool) -> ssl.SSLContext:
        path = tmp_path / f"{file.serial}.pem"
        file.write(path)
        made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        made.check_hostname = False
        made.verify_mode = ssl.CERT_REQUIRED
        made.load_cert_chain(path)
        made.load_verify_locations(path)
        return made

    def shake(client: ClusterFile, server: ClusterFile) -> dict[str, object]:
        here, there = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = [
            context(client, server=False).wrap_bio(here, there),
            context(server, server=True).wrap_bio(there, here, server_side=True),
        ]
        for _ in range(4):
            for end in ends:
                with suppress(ssl.SSLWantReadError):
                    end.do_handshake()
        ends[0].write(b"x")
        assert ends[1].read() == b"x"
        return dict(ends[0].getpeercert() or {})

    return shake


def test_a_certificate_says_whom_it_is_for(now: int, shake: Shake) -> None:
    authority = Authority.found(now)
    server = authority.issue(NODE, serial=0x1234, now=now, life=DAY, hosts=("10.0.0.1", "::1", "node-1.example"))
    seen = shake(authority.issue(CLIENT, serial=2, now=now, life=DAY), server)
    assert Identity.of_certificate(seen) == NODE
    assert seen["serialNumber"] == "1234"
    assert {("DNS", "localhost"), ("DNS", "node-1.example"), ("IP Address", "10.0.0.1")} <= set(seen["subjectAltName"])  # type: ignore[call-overload]
    assert ssl.cert_time_to_seconds(str(seen["notAfter"])) == now + DAY == server.expires
    assert ssl.cert_time_to_seconds(str(seen["notBefore"])) < now - 600, "clocks differ"


def test_a_client_cannot_pass_as_a_server(now: int, shake: Shake) -> None:
    authority = Authority.found(now)
    client = authority.issue(CLIENT, serial=1, now=now, life=DAY)
    with pytest.raises(ssl.SSLError, match="purpose"):
        shake(client, client)


def test_the_authority_of_another_cluster_is_not_trusted(now: int, shake: Shake) -> None:
    ours, theirs = (Authority.found(now).issue(NODE, serial=draw_serial(), now=now, life=DAY) for _ in range(2))
    with pytest.raises(ssl.SSLError, match="verify failed"):
        shake(ours, theirs)


def test_who_trusts_only_the_old_authority_trusts_what_the_new_one_signs(now: int, shake: Shake) -> None:
    old = Authority.found(now)
    new = Authority.found(now, old)
    client = old.issue(NODE, serial=draw_serial(), now=now, life=DAY)
    both = old.pair.certificate, new.pair.certificate
    server = new.issue(NODE, serial=draw_serial(), now=now, life=DAY, roots=both)
    assert shake(client, server)["serialNumber"] == f"{server.serial:X}"


def test_no_certificate_outlives_its_authority(now: int) -> None:
    authority = Authority.found(now, life=DAY)
    assert authority.issue(CLIENT, serial=1, now=now, life=90 * DAY).expires == now + DAY
    with pytest.raises(ConfigurationError, match="rotate-ca"):
        authority.issue(CLIENT, serial=1, now=now + DAY, life=DAY)


@pytest.mark.parametrize("host", ["", "a b", "a\nURI.1 = orbit://shop/x?roles=voter", "-", "ä"])
def test_what_is_no_host_gets_into_no_certificate(now: int, host: str) -> None:
    with pytest.raises(ParseError):
        Authority(Pair("", ""), now + DAY).issue(NODE, serial=1, now=now, life=DAY, hosts=(host,))


def test_an_authority_is_read_as_it_was_written(now: int, tmp_path: Path) -> None:
    path = tmp_path / "authority.pem"
    assert Authority.read(path) is None
    authority = Authority.found(now, Authority.found(now))
    authority.write(path)
    assert Authority.read(path) == authority
    assert "PRIVATE KEY" not in repr(authority)
    path.write_text("something else")
    with pytest.raises(ConfigurationError, match=r"authority\.pem"):
        Authority.read(path)


def test_a_machine_without_either_program_says_what_to_install(now: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "_openssl", lambda: None)
    monkeypatch.setattr(signing, "find_spec", lambda _: None)
    assert not signing.can_sign()
    with pytest.raises(ConfigurationError, match="install"):
        Authority.found(now)
