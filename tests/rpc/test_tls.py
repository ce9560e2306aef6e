from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.rpc.tls import FixedCredentials, Sessions, tls_credentials
from tests.helpers.tls import server_context

pytestmark = pytest.mark.quick


def test_a_context_of_the_users_own_is_taken_as_it_is() -> None:
    context = ssl.create_default_context()
    credentials = tls_credentials(context)
    assert credentials.for_client() is credentials.for_server() is context
    assert not credentials.is_required
    assert credentials.recognise({}, is_server=True) is None
    assert tls_credentials(credentials) is credentials


def test_without_a_context_clients_trust_the_systems_authorities() -> None:
    context = tls_credentials(None).for_client()
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert context.check_hostname
    assert context.minimum_version is ssl.TLSVersion.TLSv1_2


@pytest.fixture
def shake(authority: Any) -> Any:
    """Return a function that shakes hands in memory, and returns the client's end."""
    issued = authority.issue()
    server = server_context(issued)

    def run(context: ssl.SSLContext, session: ssl.SSLSession | None) -> ssl.SSLObject:
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        one = context.wrap_bio(to_client, to_server, server_hostname="localhost", session=session)
        other = server.wrap_bio(to_server, to_client, server_side=True)
        for step in (one.do_handshake, other.do_handshake, one.do_handshake, other.do_handshake, one.read):
            try:
                step()
            except ssl.SSLWantReadError:
                continue
        return one

    return run


def test_the_next_connection_resumes_the_session_of_the_last(authority: Any, shake: Any) -> None:
    sessions, context = Sessions(), ssl.create_default_context(cafile=str(authority.roots))
    assert sessions.with_server("a", context) is None
    for is_resumed in (False, True, True):
        connection = shake(context, sessions.with_server("a", context))
        assert connection.session_reused is is_resumed
        sessions.remember("a", connection)


def test_other_certificates_end_a_session(authority: Any, shake: Any) -> None:
    sessions, context = Sessions(), ssl.create_default_context(cafile=str(authority.roots))
    sessions.remember("a", shake(context, None))
    assert sessions.with_server("b", context) is None
    assert sessions.with_server("a", ssl.create_default_context()) is None
    assert sessions.with_server("a", context) is None, "the old one was forgotten"


def test_only_so_many_sessions_are_remembered(authority: Any, shake: Any) -> None:
    sessions, context = Sessions(), ssl.create_default_context(cafile=str(authority.roots))
    connection = shake(context, None)
    for number in range(101):
        sessions.remember(str(number), connection)
    assert sessions.with_server("0", context) is None
    assert sessions.with_server("1", context) is not None


def test_credentials_make_their_context_once() -> None:
    credentials = FixedCredentials(None)
    assert credentials.for_client() is credentials.for_client()


def test_clients_share_the_default_authorities_until_their_file_changes(authority, tmp_path, monkeypatch):
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(Path(authority.issue().certificate).read_bytes())
    before = tls_credentials(None).for_client()
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    first = tls_credentials(None).for_client()
    assert first is not before
    assert tls_credentials(None).for_client() is first
    bundle.write_bytes(bundle.read_bytes() + b"\n" + Path(authority.issue().certificate).read_bytes())
    assert tls_credentials(None).for_client().cert_store_stats()["x509"] == first.cert_store_stats()["x509"] + 1
