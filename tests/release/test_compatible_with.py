"""The setting `compatible_with` holds new formats back. test_upgrade.py starts the earlier release on the data."""

import asyncio
from decimal import Decimal

import pytest

from orbit_lite import ActorContext, OrbitNode, Queue, actor, workflow
from orbit_lite._actors.runs.reading import saved_run, saved_steps
from orbit_lite.cli.main import main
from orbit_lite.errors import CommitRefused, ConfigurationError
from orbit_lite.model._formats import RECEIPTS_TAG
from orbit_lite.node._local import IDS_TAG
from orbit_lite.raft import RaftConfig
from releases.bank import Account, Pages
from releases.diary import Diary
from releases.shop import Order
from releases.writing import command


@actor("Bell", events=str)
class Bell:
    state: Pages
    context: ActorContext

    async def ring(self) -> None:
        self.context.publish("ding")

    @workflow
    async def toll(self) -> None: ...


USES = [
    lambda node: node.actor(Bell, 1).ring(),
    lambda node: node.actor(Bell, 2).toll(),
    lambda node: node.actor(Diary, 1).write("row"),
    lambda node: node.actor(Order, 1).place("index", 1, None),
]


def held_at(release, name="one", actors=(Account, Bell, Diary, Order), **settings):
    return OrbitNode(node_id=name, port=0, actors=actors, compatible_with=release, **settings)


@pytest.fixture(params=["raft", pytest.param("postgresql", marks=pytest.mark.slow)])
def store(request):
    return {"state": request.getfixturevalue("database_url")} if request.param == "postgresql" else {}


async def expect_no_way_back(**place):
    with pytest.raises(ConfigurationError, match=r"compatible_with=0\.1\.0: .* no way back"):
        async with held_at("0.1.0", **place):
            pass


async def test_later_formats_wait_until_the_setting_allows_them_and_then_end_the_way_back(store, tmp_path):
    place = store or {"data_dir": tmp_path}
    for balance in (1, 2):
        async with held_at("0.1.0", **place) as node:
            for use in USES:
                with pytest.raises(CommitRefused, match=r"compatible_with=0\.1\.0 holds back") as refused:
                    await use(node)
                assert not refused.value.retryable
            assert await node.actor(Account, 1).book(Decimal(1)) == balance
            if not store:
                await node.consensus.take_snapshot()
    async with held_at("0.2.0", **place) as node:
        assert [await use(node) for use in USES] == [None, None, ["row"], None]
    await expect_no_way_back(**place)
    async with held_at(None, **place) as node:
        assert await node.actor(Diary, 1).write() == ["row"]


async def test_a_later_format_is_noticed_when_only_the_snapshot_has_it(tmp_path):
    async with held_at(None, data_dir=tmp_path, consensus=RaftConfig(snapshot_trailing_entries=0)) as node:
        await node.actor(Diary, 1).write("row")
        await node.consensus.take_snapshot()
    await expect_no_way_back(data_dir=tmp_path)


@pytest.mark.slow
async def test_a_restore_ends_the_way_back_to_a_release_without_restores(files_of, tmp_path):
    await command("restore", str(files_of("c440b405") / "bank.backup"), "--without-keys", f"--data-dir={tmp_path}/new")
    await expect_no_way_back(data_dir=tmp_path / "new")


async def test_one_member_with_the_setting_holds_the_others_back(store, tmp_path):
    async with (
        held_at("0.1.0", "held", [Account], data_dir=tmp_path / "held", new_cluster=True, **store) as held,
        held_at(None, data_dir=tmp_path / "free", join=[held.url], **store) as free,
    ):
        with pytest.raises(CommitRefused, match=r"default:held.*compatible_with"):
            await free.actor(Diary, 1).write("row")


@pytest.mark.parametrize(("release", "is_allowed"), [("0.2.0", False), ("0.3.0", True)])
async def test_the_formats_of_0_3_0_are_held_back_only_for_earlier_releases(release, is_allowed, tmp_path):
    folder = tmp_path / "node"
    export = tmp_path / "export.jsonl"
    async with held_at(release, data_dir=folder, new_cluster=True, secure=True) as node:
        for _ in range(3):
            await node.actor(Account, 1).book(Decimal(1))
        options = ["--endpoint", node.url, "--cluster-file", str(folder / "cluster.pem")]
        await asyncio.to_thread(main, ["actors", "export", str(export), *options])
        tags = node.info.capabilities.tags
    found = {
        "ids": IDS_TAG in tags,
        "receipts": RECEIPTS_TAG in tags,
        "stamps": '"stamp"' in export.read_text(encoding="utf-8"),
        "entries": any(b"actors.v4" in file.read_bytes() for file in (folder / "raft").iterdir()),
    }
    assert found == dict.fromkeys(found, is_allowed)


@pytest.mark.parametrize("value", ["0.2", "c440b405", "9.0.0", 2])
def test_a_value_that_is_no_release_is_refused_with_the_list_of_releases(value):
    with pytest.raises(ConfigurationError, match=r"compatible_with.*one of 0\.1\.0, 0\.2\.0, 0\.3\.0"):
        held_at(value)


async def test_doctor_names_the_nodes_that_hold_formats_back(capsys):
    async with held_at("0.2.0") as node:
        await asyncio.to_thread(main, ["doctor", "--json", "--endpoint", node.url])
    assert f"compatible_with=0.2.0 on {node.node_id} holds later formats back" in capsys.readouterr().out


@actor("Tower")
class Tower:
    context: ActorContext

    @workflow(queue=Queue("bells", concurrency=1))
    async def toll(self) -> None:
        await self.context.sleep(0.01)

    @workflow
    async def strike(self) -> None:
        await self.toll()


@pytest.mark.parametrize("release", ["0.3.0", None])
async def test_rows_that_would_pause_a_run_on_the_last_release_wait_for_the_setting(release):
    async with held_at(release, actors=[Tower]) as node:
        tower = node.actor(Tower, 1)
        run = await node.launch(tower.strike)
        await run.result()
        place = node.actors.transactions.records, tower._reference
        rows = [row async for row in saved_steps(*place, await saved_run(*place, run.id))]
    assert any(row.kind == "slot" for row in rows) == (release is None)
    assert any(row.by_structure for row in rows) == (release is None)
