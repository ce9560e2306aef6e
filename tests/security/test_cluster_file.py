"""The file with everything that a program needs to call a cluster."""

from __future__ import annotations

import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError, IoError
from orbit_lite.model import Identity, Role
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile, blocks, read_private
from tests import needs

pytestmark = pytest.mark.quick

NOW = 1_800_000_000


@pytest.fixture(scope="module")
def file() -> ClusterFile:
    identity = Identity("shop", "node-1", frozenset({Role.NODE}))
    endpoints = ("https://10.0.0.1:50051", "https://10.0.0.2:50051")
    return Authority.found(NOW).issue(identity, serial=7, now=NOW, life=86_400, endpoints=endpoints)


def test_a_file_is_read_as_it_was_written(file: ClusterFile, tmp_path: Path) -> None:
    file.write(tmp_path / "new" / "cluster.pem")
    assert ClusterFile.read(tmp_path / "new" / "cluster.pem") == file


def test_programs_that_read_only_plain_certificates_find_the_authority(file: ClusterFile) -> None:
    context = ssl.create_default_context(cadata="\n".join(blocks(file.text, "CERTIFICATE")))
    assert context.get_ca_certs(binary_form=True) == [ssl.PEM_cert_to_DER_cert(file.roots[0])]


def test_a_file_that_has_its_authorities_only_as_trusted_certificates_is_read_alike(file: ClusterFile) -> None:
    earlier = file.text.replace(f"{file.roots[0]}\n", "")
    assert len(blocks(earlier, "CERTIFICATE")) == 1
    assert ClusterFile.parse(earlier) == file


def test_openssl_takes_the_file_for_key_certificate_and_authorities(file: ClusterFile, tmp_path: Path) -> None:
    path = tmp_path / "cluster.pem"
    file.write(path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_cert_chain(path)
    context.load_verify_locations(path)
    assert len(context.get_ca_certs()) == 1


@needs.posix_files
def test_a_file_that_others_can_read_is_refused(file: ClusterFile, tmp_path: Path) -> None:
    path = tmp_path / "cluster.pem"
    file.write(path)
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o640)
    with pytest.raises(ConfigurationError, match="chmod 600"):
        ClusterFile.read(path)


@needs.posix_files
def test_nobody_can_prepare_a_place_for_a_key(file: ClusterFile, tmp_path: Path) -> None:
    """In a folder that all may write to, such as /tmp."""
    theirs = tmp_path / "theirs"
    theirs.touch(0o666)
    for name in ("cluster.pem.new", "cluster.pem"):
        (tmp_path / name).symlink_to(theirs)
    file.write(tmp_path / "cluster.pem")
    assert theirs.read_text(encoding="utf-8") == ""
    assert ClusterFile.read(tmp_path / "cluster.pem") == file


def test_programs_that_share_a_file_can_replace_it_at_the_same_moment(file: ClusterFile, tmp_path: Path) -> None:
    path = tmp_path / "cluster.pem"
    with ThreadPoolExecutor(8) as programs:
        for writing in [programs.submit(file.write, path) for _ in range(200)]:
            writing.result()
    assert [found.name for found in tmp_path.iterdir()] == ["cluster.pem"]
    assert ClusterFile.read(path) == file


def test_a_missing_file_is_an_error_that_names_it(tmp_path: Path) -> None:
    with pytest.raises(IoError, match=r"none\.pem"):
        ClusterFile.read(tmp_path / "none.pem")


def test_no_text_about_a_file_has_its_key(file: ClusterFile) -> None:
    assert "PRIVATE KEY" not in repr(file)


@given(cut=st.integers(min_value=0), lost=st.integers(min_value=1, max_value=400))
def test_a_damaged_file_is_refused_and_not_repeated(file: ClusterFile, cut: int, lost: int) -> None:
    text = file.text
    cut %= len(text)
    damaged = text[:cut] + text[cut + lost :]
    problem = ""
    try:
        ClusterFile.parse(damaged)
    except ConfigurationError as error:
        problem = str(error)
    assert not any(line in problem for line in file.key.splitlines() if line)


@needs.posix_files
def test_the_group_may_read_a_secret_that_kubernetes_has_mounted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "tokens"
    path.touch(0o440)
    with pytest.raises(ConfigurationError, match="chmod 600"):
        read_private(path)
    monkeypatch.setattr("os.geteuid", lambda: path.stat().st_uid + 1)
    assert read_private(path) == ""
