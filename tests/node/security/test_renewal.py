"""A client renews its own certificate while it runs."""

from __future__ import annotations

import asyncio
import threading
import time
from functools import partial
from pathlib import Path

import pytest

from orbit_lite.errors import ConnectError, IoError
from orbit_lite.node import OrbitClient, OrbitNode
from orbit_lite.node.client.renewal import FileRenewal
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.rpc import ConnectionPool
from orbit_lite.security.cluster_file import ClusterFile
from tests import needs
from tests.node.security.callers import enrol

pytestmark = needs.signing

DAY = 86_400


async def test_a_file_is_renewed_when_it_is_due_and_not_before(tmp_path: Path) -> None:
    path, now = tmp_path / "web.pem", time.time()
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path / "node") as node:
        await enrol(node, path)
        first, credentials = ClusterFile.read(path), credentials_of(path)[1]
        renewal = FileRenewal(path, credentials, partial(ConnectionPool, ssl=credentials))
        await renewal.look(now + 40 * DAY)
        assert ClusterFile.read(path) == first
        await renewal.look(now + 80 * DAY)
        assert ClusterFile.read(path).serial != first.serial
        assert ClusterFile.read(path).identity == first.identity


@pytest.mark.slow
async def test_a_running_client_follows_a_new_ca_if_it_can_write_its_file(tmp_path: Path) -> None:
    path = tmp_path / "web.pem"
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path / "node") as node:
        await enrol(node, path, "operator")
        credentials, record = credentials_of(path)[1], node.certificates.record
        async with ConnectionPool(ssl=credentials) as pool:
            renewal = FileRenewal(path, credentials, partial(ConnectionPool, ssl=credentials))
            newest = await EnrolmentClient(pool.channel(node.url)).rotate(finish=False)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("os.access", lambda *_: False)  # root may write everywhere
                with pytest.raises(IoError, match="read-only"):
                    await renewal.look(time.time())
            assert sum("/web" in one.uri for one in record.issued.values()) == 1
            await renewal.look(time.time())
            assert record.issued[f"{ClusterFile.read(path).serial:x}"].authority == newest


async def test_a_client_renews_its_file_even_if_none_of_its_loops_lasts(tmp_path, monkeypatch) -> None:
    path = tmp_path / "web.pem"
    monkeypatch.setattr("orbit_lite.node.client.renewal._INTERVAL", 0.0)
    due = lambda file, _: 0.0 if file.identity.node_id is None else file.expires  # noqa: E731
    monkeypatch.setattr("orbit_lite.node.client.renewal.renewal_time", due)
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path / "node") as node:
        await enrol(node, path)
        first, client = ClusterFile.read(path), OrbitClient(node.url, cluster_file=path)
        assert not (await asyncio.to_thread(asyncio.run, client.outcome("none"))).is_committed
        for thread in threading.enumerate():
            if thread.name == "orbit-lite cluster file":
                await asyncio.to_thread(thread.join)
        assert ClusterFile.read(path).serial != first.serial


async def test_without_a_node_the_old_certificate_stays(tmp_path: Path) -> None:
    path = tmp_path / "web.pem"
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path / "node") as node:
        await enrol(node, path)
    before, credentials = credentials_of(path)
    with pytest.raises(ConnectError):
        await FileRenewal(path, credentials, partial(ConnectionPool, ssl=credentials)).look(time.time() + 80 * DAY)
    assert ClusterFile.read(path) == before
