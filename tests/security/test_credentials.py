"""Certificates that change while connections are open, and who counts as a member."""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.errors import AuthenticationError, ConfigurationError
from orbit_lite.model import Identity, Role
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from orbit_lite.security.signing.tools import BACKDATED
from tests import needs
from tests.helpers.mutual_tls import files
from tests.helpers.waiting import until

pytestmark = pytest.mark.quick

NODE = Identity("bank", "node-1", frozenset({Role.NODE}))
CLIENT = Identity("bank", "shop", frozenset({Role.CLIENT}))


def certificate(uri: str = "", **others: Any) -> dict[str, Any]:
    """Return what `getpeercert` returns for a certificate that is valid."""
    names = (("URI", uri),) if uri else ()
    subject = ((("commonName", "someone"),),)
    about = {"notAfter": "Dec 17 20:35:36 2099 GMT", "serialNumber": "0A", "subject": subject, "subjectAltName": names}
    return {**about, **others}


@pytest.fixture
def credentials(authority: Any) -> ClusterCredentials:
    """Return credentials as a node has them."""
    issued = files(authority.issue(NODE.uri))
    return ClusterCredentials(issued, "bank", is_revoked="BAD".__eq__, require_client_certificate=False)


# ---------------------------------------------------------------- who counts


def test_clients_are_who_their_certificates_say(credentials: ClusterCredentials) -> None:
    assert credentials.identity == NODE
    assert credentials.recognise(certificate(CLIENT.uri), is_server=False) == CLIENT
    assert credentials.recognise(None, is_server=False) is None


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        (certificate("orbit://shop/node-1?roles=node"), "belongs to cluster 'shop'"),
        (certificate(NODE.uri, notAfter="Dec 17 20:35:36 2020 GMT"), "expired"),
        (certificate(NODE.uri, serialNumber="BAD"), "revoked"),
        (certificate("orbit://bank/node-1?roles=king"), "role"),
        (certificate("orbit://bank/node-1?roles=client"), "no node"),
        (certificate(), "no node"),
        (None, "no node"),
    ],
)
def test_whoever_is_no_node_of_the_cluster_is_no_server_and_no_member(
    credentials: ClusterCredentials, shown: dict[str, Any] | None, reason: str
) -> None:
    with pytest.raises(AuthenticationError, match=reason):
        credentials.recognise(shown, is_server=True)
    identity = credentials.recognise(shown, is_server=False)
    assert identity is None or identity.roles == {Role.CLIENT}


def test_a_table_says_who_has_certificates_of_the_users_own_authority(authority: Any) -> None:
    name = "spiffe://bank/node-1"
    credentials = ClusterCredentials(files(authority.issue()), "bank", identities={name: NODE})
    assert credentials.for_client().check_hostname
    assert credentials.recognise(certificate(name), is_server=False) == NODE
    assert credentials.recognise(certificate("spiffe://bank/shop"), is_server=False) == Identity(
        "bank", "spiffe://bank/shop", frozenset({Role.CLIENT})
    )
    found = credentials.recognise(certificate(), is_server=False)
    assert found is not None
    assert found.name == "someone"
    assert found.roles == {Role.CLIENT}


def test_a_client_with_a_token_needs_only_the_authorities(authority: Any) -> None:
    credentials = ClusterCredentials(CredentialFiles(roots=authority.roots), "bank")
    assert credentials.recognise(certificate(NODE.uri), is_server=True) == NODE
    with pytest.raises(AuthenticationError):
        credentials.recognise(certificate(CLIENT.uri), is_server=True)


# ---------------------------------------------------------------- files that change


@pytest.fixture
def place(authority: Any, tmp_path: Path) -> CredentialFiles:
    issued = authority.issue(NODE.uri, into=tmp_path / "1")
    return CredentialFiles(certificate=issued.certificate, key=issued.key, roots=issued.roots)


@needs.posix_files
def test_certificate_key_and_roots_may_have_crlf(authority: Any, tmp_path: Path) -> None:
    issued = authority.issue(NODE.uri)
    roots = Path(shutil.copy(issued.roots, tmp_path))
    for path in (issued.certificate, issued.key, roots):
        path.write_text(path.read_text(), newline="\r\n")
    with_crlf = CredentialFiles(certificate=issued.certificate, key=issued.key, roots=roots)
    assert ClusterCredentials(with_crlf, "bank").identity == NODE


def test_a_link_to_new_files_is_noticed(authority: Any, tmp_path: Path) -> None:
    """As Kubernetes mounts them: a link to a folder, which is replaced as a whole."""
    authority.issue(NODE.uri, into=tmp_path / "1")
    folder = tmp_path / "now"
    folder.symlink_to("1")
    place = CredentialFiles(certificate=folder / "certificate.pem", key=folder / "key.pem", roots=authority.roots)
    credentials = ClusterCredentials(place, "bank")
    before = credentials.for_server()
    assert not credentials.refresh()
    authority.issue(NODE.uri, into=tmp_path / "2")
    (tmp_path / "next").symlink_to("2")
    os.replace(tmp_path / "next", tmp_path / "now")
    assert credentials.refresh()
    assert credentials.for_server() is not before


def _other_key(authority: Any, folder: Path) -> None:
    shutil.copy(authority.issue(NODE.uri).key, folder / "key.pem")


def _half(_: Any, folder: Path) -> None:
    path = folder / "certificate.pem"
    path.write_text(path.read_text(encoding="utf-8")[:300], encoding="utf-8")


def _words_for_a_missing_file() -> str | None:
    """Windows has its own, in the user's language."""
    with pytest.raises(FileNotFoundError) as raised:
        Path(__file__).with_name("missing").stat()
    return raised.value.strerror


def _open_to_all(_: Any, folder: Path) -> None:
    (folder / "key.pem").touch()
    (folder / "key.pem").chmod(0o644)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (_other_key, "the key belongs to another certificate"),
        (_half, "no usable PEM"),
        (lambda _, folder: (folder / "key.pem").unlink(), _words_for_a_missing_file()),
        (lambda _, folder: (folder / "key.pem").write_text(""), "no usable PEM"),
        (lambda authority, folder: authority.issue(NODE.uri, days=-1, into=folder), "certificate has expired"),
        pytest.param(_open_to_all, "everybody can read the key", marks=needs.posix_files),
    ],
)
def test_a_bad_file_keeps_the_old_certificate_and_says_so_once(  # noqa: PLR0917  # fixtures
    authority: Any,
    place: CredentialFiles,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    spoil: Callable[[Any, Path], object],
    reason: str,
) -> None:
    credentials = ClusterCredentials(place, "bank")
    before = credentials.for_client()
    spoil(authority, tmp_path / "1")
    with caplog.at_level(logging.ERROR):
        assert not credentials.refresh()
        assert not credentials.refresh()
    assert credentials.for_client() is before
    (record,) = caplog.records
    assert reason in record.getMessage()
    with pytest.raises(ConfigurationError, match=reason):
        ClusterCredentials(place, "bank").load()
    authority.issue(NODE.uri, into=tmp_path / "1").key.chmod(0o600)
    assert credentials.refresh()


def test_a_stranger_s_certificate_is_not_taken(authority: Any, new_authority: Any) -> None:
    stranger = new_authority().issue(NODE.uri)
    mixed = CredentialFiles(certificate=stranger.certificate, key=stranger.key, roots=authority.roots)
    with pytest.raises(ConfigurationError, match=r"unable to get|self.signed|issuer"):
        ClusterCredentials(mixed, "bank").load()


@pytest.mark.parametrize("has_threads", [True, False])
async def test_files_are_watched(authority, place, tmp_path, monkeypatch, has_threads):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    credentials = ClusterCredentials(place, "bank")
    before = credentials.for_server()
    watching = asyncio.create_task(credentials.watch(0.001))
    authority.issue(NODE.uri, into=tmp_path / "1")
    if not has_threads:
        monkeypatch.setattr("threading.Thread.start", refuse)
    await until(lambda: credentials.for_server() is not before, within=10)  # nobody is told
    assert watching.cancel(), "the watch has ended with the first change"


def test_neither_key_nor_certificate_shows(credentials: ClusterCredentials) -> None:
    assert "BEGIN" not in f"{credentials!r} {vars(credentials)}"


def test_a_certificate_that_nobody_renews_is_a_problem_in_time(credentials: ClusterCredentials) -> None:
    """It is valid for a day and an hour."""
    end = credentials.expires
    assert credentials.problem(end - 6 * 3600) == ""
    assert credentials.problem(end - 4 * 3600) == "the certificate expires in 4 h, and was not renewed"
    assert credentials.problem(end + 1) == "the certificate has expired"


def test_a_short_life_is_no_reason_to_warn(authority: Any) -> None:
    """Certificates begin an hour before they are made, which is most of a life of one hour."""
    now = int(time.time())
    issued = authority.issue(NODE.uri)
    credentials = ClusterCredentials(files(issued), "bank")
    credentials.load()
    loaded = credentials._loaded
    assert loaded is not None
    credentials._loaded = replace(loaded, began=now - BACKDATED, expires=now + 3600)
    assert credentials.problem(now + 1800) == ""
    assert credentials.problem(now + 3000) != ""


def test_the_log_says_it_once(
    credentials: ClusterCredentials, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    end = credentials.expires
    monkeypatch.setattr(time, "time", lambda: end - 3600)
    assert not credentials.refresh()
    assert not credentials.refresh()
    assert [record.getMessage() for record in caplog.records] == ["the certificate expires in 1 h, and was not renewed"]


def test_a_client_without_a_certificate_has_none_to_renew(authority: Any) -> None:
    assert ClusterCredentials(CredentialFiles(roots=authority.roots), "bank").problem(9e9) == ""
