"""The setting `compatible_with` holds new formats back. test_upgrade.py starts the earlier release on the data."""

import asyncio
from decimal import Decimal

import pytest

from orbit_lite import ActorContext, OrbitNode, actor, workflow
from orbit_lite.cli.main import main
from orbit_lite.errors import CommitRefused, ConfigurationError
from orbit_lite.model.formats import RELEASED
from orbit_lite.node.settings import node_config
from orbit_lite.raft import RaftConfig
from releases.bank import Account, Pages
from releases.diary import Diary
from releases.shop import Order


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


@pytest.fixture(autouse=True)
def release_with_first_formats(monkeypatch):
    """Add a release that reads only the first entries and schema, since the last release lacks none of today's."""
    monkeypatch.setitem(RELEASED, "0.6.0", {"steps": 7})
    monkeypatch.setitem(node_config._RELEASES, "0.6.0", "0.6.0")


def held_at(release, name="one", actors=(Account, Bell, Diary, Order), **settings):
    return OrbitNode(node_id=name, port=0, actors=actors, compatible_with=release, **settings)


@pytest.fixture(params=["raft", pytest.param("postgresql", marks=pytest.mark.slow)])
def store(request):
    return {"state": request.getfixturevalue("database_url")} if request.param == "postgresql" else {}


async def expect_no_way_back(**place):
    with pytest.raises(ConfigurationError, match=r"compatible_with=0\.6\.0: .* no way back"):
        async with held_at("0.6.0", **place):
            pass


async def test_later_formats_wait_until_the_setting_allows_them_and_then_end_the_way_back(store, tmp_path):
    place = store or {"data_dir": tmp_path}
    for balance in (1, 2):
        async with held_at("0.6.0", **place) as node:
            for use in USES:
                with pytest.raises(CommitRefused, match=r"compatible_with=0\.6\.0 holds back") as refused:
                    await use(node)
                assert not refused.value.retryable
            assert await node.actor(Account, 1).book(Decimal(1)) == balance
            if not store:
                await node.consensus.take_snapshot()
    async with held_at("0.16.0", **place) as node:
        assert [await use(node) for use in USES] == [None, None, ["row"], None]
    await expect_no_way_back(**place)
    async with held_at(None, **place) as node:
        assert await node.actor(Diary, 1).write() == ["row"]


async def test_a_later_format_is_noticed_when_only_the_snapshot_has_it(tmp_path):
    async with held_at(None, data_dir=tmp_path, consensus=RaftConfig(snapshot_trailing_entries=0)) as node:
        await node.actor(Diary, 1).write("row")
        await node.consensus.take_snapshot()
    await expect_no_way_back(data_dir=tmp_path)


async def test_one_member_with_the_setting_holds_the_others_back(tmp_path):
    async with (
        held_at("0.6.0", "held", [Account], data_dir=tmp_path / "held", new_cluster=True) as held,
        held_at(None, data_dir=tmp_path / "free", join=[held.url]) as free,
    ):
        with pytest.raises(CommitRefused, match=r"default:held.*compatible_with"):
            await free.actor(Diary, 1).write("row")


@pytest.mark.parametrize("value", ["0.15.0", "0.16", "c440b405", "9.0.0", 2])
def test_a_value_that_is_no_release_is_refused_with_the_list_of_releases(value):
    with pytest.raises(ConfigurationError, match=r"compatible_with.*0\.16\.0"):
        held_at(value)


async def test_doctor_names_the_nodes_that_hold_formats_back(capsys):
    async with held_at("0.16.0") as node:
        await asyncio.to_thread(main, ["doctor", "--json", "--endpoint", node.url])
    assert f"compatible_with=0.16.0 on {node.node_id} holds later formats back" in capsys.readouterr().out
