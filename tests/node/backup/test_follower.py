"""A backup follows a real node through compactions, gaps, damage and time."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account
from orbit_lite.cli.telling import Meter
from orbit_lite.errors import ConfigurationError, IoError, OrbitError
from orbit_lite.node.admin.data.offline import export_moment
from orbit_lite.node.backup import feed
from orbit_lite.node.backup import follower as _follower
from orbit_lite.node.backup.archive import Archive
from orbit_lite.node.backup.follower import Follower
from orbit_lite.node.backup.moments import open_moment
from orbit_lite.node.backup.take import KeyPlace
from orbit_lite.node.backup.until import Until
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.services.remote import Remote
from orbit_lite.raft import RaftConfig, StoreCorrupt, StoreLocked
from orbit_lite.raft.driver import unix_ms
from orbit_lite.rpc import Channel

pytestmark = pytest.mark.quick

QUIET = Meter(as_json=True)


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(_follower, "_POLL", 0.02)


def new_node(folder, **settings):
    consensus = RaftConfig(snapshot_trailing_entries=0)
    return OrbitNode(data_dir=folder, node_id="n1", port=0, actors=[Account], consensus=consensus, **settings)


@pytest.fixture
async def node(tmp_path):
    async with new_node(tmp_path / "node") as node:
        yield node


class Backup:
    """Follows a node into a folder, and reads that as `restore` does."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.told, self.credentials = folder, [], None

    def run(self, node, keep=3600.0):
        tell = lambda text, _: self.told.append(text)  # noqa: E731
        asked = Remote(node.url, 50, lambda url, _: Channel.from_url(url, ssl=self.credentials))
        return Follower(self.folder, asked, KeyPlace(), keep=keep, tell=tell, meter=lambda: QUIET).run()

    @asynccontextmanager
    async def following(self, node, **options):
        self.told.clear()
        self.task = asyncio.create_task(self.run(node, **options))
        try:
            await self.until(lambda: "up to date" in self.told)
            yield
        finally:
            self.task.cancel()
            await asyncio.wait([self.task])

    async def until(self, condition):
        while not condition():
            if self.task.done():
                self.task.result()
            await asyncio.sleep(0.01)

    def ranges(self):
        archive = Archive(self.folder)
        return archive.ranges(archive.bases(), with_entries=True)

    async def wait_for(self, moment):
        def has_moment():
            with suppress(FileNotFoundError):  # a segment has just expired
                return any(moment <= until for _, until in self.ranges())

        await self.until(has_moment)

    def cents(self, moment):
        out = self.folder.parent / f"export-{len(list(self.folder.parent.iterdir()))}" / "lines"
        out.parent.mkdir()
        with open_moment(self.folder, Until(moment), QUIET) as opened:
            export_moment(opened, ["Account"], [], out, QUIET)
        return int(out.read_text(encoding="utf-8").partition('"cents":')[2].partition("}")[0])


@pytest.fixture
def backup(tmp_path):
    return Backup(tmp_path / "backup")


async def credit(node):
    """Add a cent, and return a time after that and before all that follows."""
    await node.actor(Account, "ann").credit(1)
    await asyncio.sleep(0.003)
    moment = unix_ms()
    await asyncio.sleep(0.003)
    return moment


def compact(node):
    return node._wiring.raft.consensus.take_snapshot()


def complete_ms(node):
    (sample,) = (one for one in node.samples() if one.name == "orbit_backup_complete_timestamp_seconds")
    return sample.value * 1000


async def test_the_log_is_kept_for_a_backup_that_is_away(node, backup, monkeypatch):
    monkeypatch.setattr(feed, "_BATCH_ENTRIES", 2)
    async with backup.following(node):
        moments = [await credit(node)]
        await backup.until(lambda: complete_ms(node) > moments[0])
    stopped = await credit(node)
    for _ in range(3):
        moments.append(await credit(node))
        await compact(node)
    async with backup.following(node):
        await backup.wait_for(moments[-1])
    assert [backup.cents(moment) for moment in (*moments, stopped)] == [1, 3, 4, 5, 2]
    assert len(backup.ranges()) == len(Archive(backup.folder).bases()) == 1


async def test_a_gap_is_told_and_its_moments_are_refused(node, backup, monkeypatch):
    async with backup.following(node):
        await backup.wait_for(before := await credit(node))
    monkeypatch.setattr(feed, "_KEPT_SECONDS", -1)
    lost = await credit(node)
    await compact(node)
    async with backup.following(node):
        await backup.wait_for(after := await credit(node))
    assert "cannot be restored" in backup.told[0]
    assert (backup.cents(before), backup.cents(after)) == (1, 3)
    with pytest.raises(ConfigurationError, match=r"are missing\. It has the moments from .* and from "):
        backup.cents(lost)


async def test_a_damaged_base_is_replaced_and_an_older_one_stands_in(node, backup):
    async with backup.following(node):
        await backup.wait_for(first := await credit(node))
    (base,) = Archive(backup.folder).bases()
    intact = base.path.read_bytes()
    base.path.write_bytes(intact[:-1])
    with pytest.raises(StoreCorrupt, match=r"is damaged\. It has no moment"):
        backup.cents(first)
    async with backup.following(node):
        await backup.wait_for(second := await credit(node))
    assert "taking a new base" in backup.told[0]
    assert backup.cents(second) == 2

    base.path.write_bytes(intact)
    Archive(backup.folder).bases()[1].path.write_bytes(b"")
    assert backup.cents(second) == 2
    with open_moment(backup.folder, Until(second), QUIET) as opened:
        assert "An older base" in opened.warnings[0]


async def test_old_moments_expire(node, backup):
    async with backup.following(node, keep=0.4):
        first = await credit(node)
        await backup.wait_for(await credit(node))
        await backup.until(lambda: Archive(backup.folder).bases()[0].taken_ms > first)
    assert backup.cents(None) == 2
    assert Archive(backup.folder).bases()[0].taken_ms <= unix_ms() - 400
    with pytest.raises(ConfigurationError, match="cannot restore"):
        backup.cents(first)


async def test_a_folder_has_one_writer_which_ends_when_the_folder_is_gone(node, backup):
    async with backup.following(node):
        with pytest.raises(StoreLocked):
            await backup.run(node)
        backup.folder.rename(backup.folder.with_name("gone"))
        with pytest.raises(IoError, match="start the backup again"):
            await backup.task


@pytest.mark.slow
async def test_a_cluster_on_older_copies_of_its_disks_is_not_followed_into_the_same_folder(tmp_path, backup):
    async with new_node(tmp_path / "node") as node:
        await credit(node)
    shutil.copytree(tmp_path / "node", tmp_path / "copy")
    async with new_node(tmp_path / "node") as node, backup.following(node):
        await backup.wait_for(await credit(node))
    async with new_node(tmp_path / "copy") as node:
        for _ in range(20):
            await credit(node)
        with pytest.raises(OrbitError, match="older copies of its disks"):
            await backup.run(node)
    assert backup.cents(None) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("secure", "problem"), [(False, "its own folder"), (True, "certificate")])
async def test_a_backup_ends_when_another_cluster_answers(tmp_path, backup, reserve_port, *, secure, problem):
    settings = {"node_id": "n1", "port": reserve_port(), "new_cluster": True, "secure": secure}
    async with OrbitNode(data_dir=tmp_path / "old", **settings) as node:
        backup.credentials = credentials_of(tmp_path / "old" / "cluster.pem")[1] if secure else None
        backup.task = asyncio.create_task(backup.run(node))
        await backup.until(lambda: "up to date" in backup.told)
    await backup.until(lambda: "no member answers" in backup.told[-1])
    async with OrbitNode(data_dir=tmp_path / "new", **settings):
        with pytest.raises(OrbitError, match=problem):
            await backup.task


async def test_a_cluster_with_its_state_in_postgresql_is_refused(tmp_path, backup, database_url):
    async with new_node(tmp_path / "node", state=database_url, new_cluster=True) as node:
        with pytest.raises(OrbitError, match="that database's point-in-time recovery"):
            await backup.run(node)
    assert not backup.folder.exists()


async def test_a_wrong_clock_of_the_backups_machine_is_told_and_moves_no_moment(node, backup, monkeypatch):
    monkeypatch.setattr(_follower, "unix_ms", lambda: unix_ms() + 3_600_000)
    async with backup.following(node):
        await credit(node)
    assert "differs from this machine's by -3" in backup.told[0]
    ((since, until),) = backup.ranges()
    assert since <= until < unix_ms() + 600_000
