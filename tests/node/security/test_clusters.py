"""The clusters that the command line knows on this machine."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.main import main
from orbit_lite.errors import AddressableNotFound
from orbit_lite.model import Identity, Role
from orbit_lite.node import OrbitNode
from orbit_lite.node.security.clusters import find, known, nearby, remember
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile

NOW = 1_800_000_000


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def cluster(path: Path, *endpoints: str) -> Path:
    identity = Identity("shop", path.stem, frozenset({Role.NODE}))
    Authority.found(NOW).issue(identity, serial=1, now=NOW, life=60, endpoints=endpoints).write(path)
    return path


def test_a_cluster_is_found_by_the_address_of_any_node(tmp_path: Path) -> None:
    assert find("10.0.0.1:50051") is None
    path = cluster(tmp_path / "one.pem", "https://10.0.0.1:50051", "https://10.0.0.2:50051")
    remember(path)
    assert find("10.0.0.2:50051") == find("http://10.0.0.1:50051") == path
    assert find("10.0.0.1:50052") is None


def test_an_expired_file_is_the_last_choice(tmp_path: Path) -> None:
    expired, valid = (cluster(tmp_path / f"{name}.pem", "https://10.0.0.1:50051") for name in ("expired", "valid"))
    replace(ClusterFile.read(expired), expires=1).write(expired)
    replace(ClusterFile.read(valid), expires=9_999_999_999).write(valid)
    remember(valid)
    remember(expired)
    assert find("10.0.0.1:50051") == valid


def test_all_addresses_of_this_machine_are_one(tmp_path: Path) -> None:
    path = cluster(tmp_path / "one.pem", "https://127.0.0.1:9")
    remember(path)
    assert find("localhost:9") == find("[::1]:9") == path


def test_a_client_gets_all_nodes_of_the_cluster_that_this_machine_knows(tmp_path: Path) -> None:
    assert nearby("http://localhost:9") == (None, ("http://localhost:9",))
    founder = cluster(tmp_path / "one.pem", "https://127.0.0.1:9")
    remember(founder)
    second = tmp_path / "two.pem"
    replace(ClusterFile.read(founder), endpoints=("https://127.0.0.1:8", "https://127.0.0.1:9")).write(second)
    remember(second)
    remember(cluster(tmp_path / "other.pem", "https://127.0.0.1:7"))
    path, urls = nearby("http://localhost:9")
    assert path in (founder, second)
    assert set(urls) == {"https://127.0.0.1:8", "https://127.0.0.1:9"}


def test_the_file_of_a_removed_node_is_forgotten(tmp_path: Path) -> None:
    path = cluster(tmp_path / "one.pem", "https://10.0.0.1:50051")
    remember(path)
    path.unlink()
    assert list(known()) == []
    assert not list((tmp_path / "state" / "orbit-lite" / "clusters").iterdir())


async def test_a_node_without_certificates_may_have_the_address_by_now(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("orbit_lite.node.security.clusters._PATIENCE", 60.0)
    async with OrbitNode(port=0) as node:
        remember(cluster(tmp_path / "one.pem", node.url.replace("http", "https")))
        assert await asyncio.to_thread(find, node.url) is None


@pytest.mark.parametrize(
    ("answer", "keeps_file"),
    [(None, True), (b"", True), (b"\x15\x03\x03\x00\x02\x02\x28", True), (b"HTTP/1.1 400 Bad Request\r\n", False)],
    ids=["slow", "hangs up", "alert of TLS", "plain text"],
)
async def test_only_an_answer_in_plain_text_shows_that_a_node_has_no_tls(tmp_path, monkeypatch, answer, keeps_file):
    monkeypatch.setattr("orbit_lite.node.security.clusters._PATIENCE", 0.01 if answer is None else 60.0)

    def serve():
        connection, _ = listener.accept()
        with connection:
            connection.recv(65_536)
            connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        remember(path := cluster(tmp_path / "one.pem", url))
        work = [asyncio.to_thread(find, url), *([] if answer is None else [asyncio.to_thread(serve)])]
        found, *_ = await asyncio.gather(*work)
    assert found == (path if keeps_file else None)


def test_without_a_home_nothing_is_known(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "file"))
    remember(tmp_path / "one.pem")
    assert list(known()) == []


async def test_clients_and_probes_find_a_node_that_is_not_at_the_default_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.node.client.surroundings.DEFAULT", "http://localhost:1")
    monkeypatch.setattr("orbit_lite.cli.places.DEFAULT_ENDPOINT", "http://localhost:1")
    monkeypatch.delattr("orbit_lite.cli.node.health._health")  # the slow way
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path / "node") as node:
        remember(node.certificates.file, node.url)
        assert await asyncio.to_thread(main, ["health", "liveness"]) == 0
        async with await asyncio.to_thread(OrbitClient) as client:
            with pytest.raises(AddressableNotFound):
                await client.actor("Unknown", "a").invoke("greet")
