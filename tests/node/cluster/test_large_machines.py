"""Nodes whose state machine has its own SQLite file: it may get lost, and the cluster still has the state."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.cli.backup.stores import backup as backup_store
from orbit_lite.errors import ClusterError
from orbit_lite.model import NodeId
from orbit_lite.node import OrbitNode
from orbit_lite.node.backup.online import backup
from orbit_lite.raft import Configuration, Member, RaftConfig, StoreCorrupt
from orbit_lite.storage import import_snapshot
from tests.helpers.bank import Account
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import until

N1, N2, N3 = "n1", "n2", "n3"


class Lines:
    """A table of texts. A damaged file is removed when it is opened."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._open()
        try:
            rows = self._db.execute("SELECT data, checksum FROM lines").fetchall()
            is_whole = all(checksum == _checksum(data) for data, checksum in rows)
        except sqlite3.DatabaseError:
            is_whole = False
        if not is_whole:
            self._db.close()
            path.unlink()
            self._open()

    def _open(self) -> None:
        self._db = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        self._db.execute("CREATE TABLE IF NOT EXISTS lines (idx INTEGER PRIMARY KEY, data BLOB, checksum BLOB)")

    @property
    def applied_index(self) -> int:
        [(index,)] = self._db.execute("SELECT coalesce(max(idx), 0) FROM lines")
        return int(index)

    def apply(self, index: int, data: bytes) -> bytes:
        self._db.execute("INSERT INTO lines VALUES (?, ?, ?)", (index, data, _checksum(data)))
        return b"%d" % len(self.all)

    def sync(self) -> None:
        """Do nothing: each command is durable at once."""

    @property
    def all(self) -> list[tuple[int, bytes]]:
        return self._db.execute("SELECT idx, data FROM lines ORDER BY idx").fetchall()

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        rows = self.all
        return rows[-1][0], (index.to_bytes(8, "big") + data for index, data in rows)

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        with self._db:
            self._db.execute("BEGIN")
            self._db.execute("DELETE FROM lines")
            for piece in pieces:
                self.apply(int.from_bytes(piece[:8], "big"), piece[8:])

    def close(self) -> None:
        self._db.close()


def _checksum(data: bytes) -> bytes:
    return blake2b(data, digest_size=8).digest()


class LineKeepers(Cluster):
    """Nodes with a short log, each with the file of its machine."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, bind="127.0.0.1", raft=True, consensus=RaftConfig(snapshot_trailing_entries=0))
        self.lines: dict[str, Lines] = {}

    def make(self, name: str, **settings: Any) -> OrbitNode:
        (self.folder / name).mkdir(exist_ok=True)
        self.lines[name] = Lines(self.folder / name / "lines.db")
        return super().make(name, machines={"lines": self.lines[name]}, **settings)

    async def stop(self, name: str) -> None:
        await self.nodes.pop(name).stop()
        self.lines.pop(name).close()


@pytest.fixture
async def cluster(tmp_path: Path) -> Any:
    async with LineKeepers(tmp_path) as cluster:
        yield cluster
        await asyncio.gather(*map(cluster.stop, list(cluster.nodes)))


async def write(node: OrbitNode, *lines: bytes) -> None:
    for line in lines:
        await node.consensus.propose("lines", line)


@pytest.mark.slow
async def test_a_node_gets_its_state_back_when_its_file_was_deleted_or_damaged(cluster: LineKeepers) -> None:
    one = await cluster.start(N1, new_cluster=True)
    await write(one, b"first", bytes(1_000_000), b"x" * 1_000_000)
    await one.consensus.take_snapshot()
    await write(one, b"behind the snapshot")
    for name in (N2, N3):  # the log no longer has what came first
        node = await cluster.add(name)
        await node.consensus.read()
        assert cluster.lines[name].all == cluster.lines[N1].all
        await node.consensus.take_snapshot()
    await until(lambda: len(one.consensus.core.configuration.voters) >= 3)  # two voters survive no stop

    for name, kind in ((N2, "deleted"), (N3, "damaged")):
        await cluster.stop(name)
        await write(one, kind.encode())
        path = cluster.folder / name / "lines.db"
        if kind == "deleted":
            path.unlink()
        else:
            content = bytearray(path.read_bytes())
            content[len(content) // 2] ^= 1
            path.write_bytes(content)
        node = await cluster.start(name)
        await node.consensus.read()
        assert len(cluster.lines[name].all) == len(cluster.lines[N1].all)
        assert cluster.lines[name].all == cluster.lines[N1].all


async def test_a_cluster_that_is_founded_from_a_backup_has_the_state(cluster: LineKeepers) -> None:
    one = await cluster.start(N1, new_cluster=True)
    await write(one, b"first")
    await one.consensus.take_snapshot()
    await write(one, b"second")
    file = cluster.folder / "backup"
    file.write_bytes(b"".join([chunk.data async for chunk in backup(one.consensus, {"lines": cluster.lines[N1]})]))
    await write(one, b"behind the backup")
    await cluster.stop(N1)

    (cluster.folder / N1 / "lines.db").unlink()
    one = await cluster.start(N1)
    with pytest.raises(StoreCorrupt, match="Restore a backup"):
        await one.consensus.read()
    await cluster.stop(N1)

    cluster.folder /= "new"
    import_snapshot(file, cluster.folder / N1 / "raft", configuration=Configuration("new", (Member(NodeId(N1)),)))
    one = await cluster.start(N1, cluster_id="new")
    await one.consensus.read()
    assert [data for _, data in cluster.lines[N1].all] == [b"first", b"second"]
    two = await cluster.add(N2, cluster_id="new")
    await two.consensus.read()
    assert cluster.lines[N2].all == cluster.lines[N1].all


async def test_the_state_of_actors_is_in_the_backup_of_a_node_that_is_not_running(tmp_path: Path) -> None:
    async with OrbitNode(port=0, node_id=N1, data_dir=tmp_path / "old", new_cluster=True, actors=[Account]) as node:
        assert await node.actor(Account, "alice").credit(5) == 5
        await node.consensus.take_snapshot()
        assert await node.actor(Account, "alice").credit(5) == 10
    file = tmp_path / "backup"
    assert backup_store(tmp_path / "old", file, everything=False, as_json=True) == 0
    import_snapshot(file, tmp_path / "new" / "raft", configuration=Configuration("new", (Member(NodeId(N1)),)))
    options: Any = {"port": 0, "node_id": N1, "data_dir": tmp_path / "new", "cluster_id": "new", "raft": True}
    async with OrbitNode(actors=[Account], **options) as node:
        assert await node.actor(Account, "alice").credit(5) == 15


@pytest.mark.slow
async def test_a_slow_receiver_holds_the_sender_back_and_passes_on_no_part(
    cluster: LineKeepers, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = await cluster.start(N1, new_cluster=True)
    await write(one, b"first")
    await one.consensus.take_snapshot()
    index, has_begun, may_go_on = cluster.lines[N1].applied_index, threading.Event(), threading.Event()
    sent = []

    def pieces() -> Iterator[bytes]:
        while not may_go_on.is_set():
            sent.append(True)
            yield bytes(1 << 20)

    def restore_slowly(lines: Lines, index: int, pieces: Iterator[bytes]) -> None:
        lines.apply(index, b"first")
        has_begun.set()
        may_go_on.wait()
        for _ in pieces:
            pass

    monkeypatch.setattr(Lines, "snapshot", lambda _: (index, pieces()))
    monkeypatch.setattr(Lines, "restore_pieces", restore_slowly)
    joining = asyncio.create_task(cluster.add(N2))
    try:
        await asyncio.to_thread(has_begun.wait)
        counts = [0]
        while counts[-1] != len(sent):  # until the buffers between them are full
            counts.append(len(sent))
            assert len(sent) < 64
            await asyncio.sleep(0.3)
        with pytest.raises(ClusterError, match="gets the state of 'lines' itself"):
            await anext(cluster.nodes[N2].consensus.send_state("lines", index))
    finally:
        may_go_on.set()
    await (await joining).consensus.read()
