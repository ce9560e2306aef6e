"""Deleted data leaves the files of the members, and all else stays."""

from __future__ import annotations

import asyncio
import json
import os
import random
import threading
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from orbit_lite import DurableDict, OrbitNode, actor
from orbit_lite.cli.main import main
from orbit_lite.errors import InvocationFailed
from tests.helpers.nodes import Cluster
from tests.helpers.waiting import until

SECRET = "Erika-Mustermann"


@dataclass
class Profile:
    name: str = ""


@actor("Customer")
class Customer:
    state: Profile
    notes: DurableDict[int, str]

    async def rename(self, name: str) -> str:
        self.state.name = name
        return name

    async def note(self, notes: dict[int, str]) -> None:
        for key, text in notes.items():
            self.notes[key] = text

    async def strike(self, keys: list[int]) -> None:
        for key in keys:
            del self.notes[key]

    async def close(self) -> None:
        del self.state

    async def read(self) -> tuple[str, int]:
        return self.state.name, len([item async for item in self.notes.items()])


def files(node: OrbitNode) -> list[Path]:
    """Return the node's files, except those of its name, which it replaces in the background."""
    return [file for file in node.config.data_dir.rglob("*") if file.is_file() and "identity.json" not in file.name]


def holders(node: OrbitNode) -> list[str]:
    return [file.name for file in files(node) if file.stat().st_size and SECRET.encode() in file.read_bytes()]


def size(node: OrbitNode) -> int:
    return sum(file.stat().st_size for file in files(node) if file.name != "tail")  # its size is fixed


async def erase(node: OrbitNode) -> str:
    return await node._wiring.raft._eraser.erase_now()


@pytest.fixture
async def node(tmp_path):
    async with OrbitNode(data_dir=tmp_path / "1", port=0, actors=[Customer]) as node:
        yield node


async def test_states_rows_and_answers_leave_and_the_files_shrink(node):
    draw, records = random.Random(1), node._wiring.raft.records
    gone, stays = node.actor(Customer, "gone"), node.actor(Customer, "stays")
    struck = draw.sample(range(400), 200)
    await node.actor(Customer, "gone", idempotency_key="k").rename(SECRET)
    await gone.note(dict.fromkeys(range(300), SECRET * 300))
    await node.actor(Customer, "stays", idempotency_key="k").rename("Max")
    await stays.note({key: SECRET * draw.randint(1, 9) if key in struck else "kept" for key in range(400)})
    await asyncio.to_thread(records.flush)
    await gone.close()
    await stays.strike(struck)
    assert await gone.read() == ("", 0)
    before = size(node)
    assert holders(node)

    assert await erase(node) == ""
    assert holders(node) == []
    assert size(node) < before / 10
    await node.stop()
    async with OrbitNode(node.config, actors=[Customer]) as again:
        assert await again.actor(Customer, "stays").read() == ("Max", 200)
        assert await again.actor(Customer, "stays", idempotency_key="k").rename("Max") == "Max"
        with pytest.raises(InvocationFailed, match="has taken effect, but its result was erased"):
            await again.actor(Customer, "gone", idempotency_key="k").rename(SECRET)
        assert await again.actor(Customer, "gone").read() == ("", 0)


async def test_an_idle_member_erases_by_itself_when_a_day_has_passed_since_it_last_did(tmp_path, monkeypatch):
    for name in ("_LOOK", "_TICK"):
        monkeypatch.setattr(f"orbit_lite.node.cluster.erasure.{name}", 0.01)
    async with OrbitNode(data_dir=tmp_path, port=0, actors=[Customer]) as node:
        await node.actor(Customer, "a").rename(SECRET)  # which is also its kept answer
        await node.actor(Customer, "a").rename("Max")
        records = node._wiring.raft.records
        monkeypatch.setattr(records, "advance_clock", lambda: records.state.head.now_ms + 100_000)
        assert holders(node)
        (tmp_path / "erased").touch()
        os.utime(tmp_path / "erased", (0, 0))
        await until(lambda: (tmp_path / "erased").stat().st_mtime)
        assert holders(node) == []


async def test_a_disk_without_room_for_a_copy_is_reported_and_left_alone(node, monkeypatch):
    await node.actor(Customer, "a").rename("Max")
    monkeypatch.setattr("orbit_lite.storage.vacuum.shutil.disk_usage", lambda _: SimpleNamespace(free=1 << 20))
    assert "actors.db needs 64 MiB of free space" in await erase(node)
    assert await node.actor(Customer, "a").rename("Moritz") == "Moritz"


async def test_calls_go_on_during_a_rewrite_which_gives_up_before_it_would_delay_them(node, monkeypatch):
    has_begun = threading.Event()

    def endless(connection, _):
        connection.create_function("begun", 0, has_begun.set)
        connection.execute("WITH RECURSIVE n(x) AS (SELECT begun() UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n")

    monkeypatch.setattr("orbit_lite.actors.store.sqlite.tables.vacuum", endless)
    monkeypatch.setattr("orbit_lite.actors.store.machine._MOST_BYTES", 5 << 20)
    customer = node.actor(Customer, "a")
    await customer.rename("Max")
    erasing = asyncio.create_task(erase(node))
    await asyncio.to_thread(has_begun.wait, 30)
    await customer.rename("Moritz")
    assert not erasing.done()
    for key in range(7):
        await customer.note({key: "x" * 900_000})
    assert "too many changes arrived" in await erasing
    assert await customer.read() == ("Moritz", 7)


@pytest.mark.slow
async def test_the_command_erases_on_all_members_and_names_one_that_is_down(node, tmp_path, capsys):
    async def snapshot():
        capsys.readouterr()
        assert await asyncio.to_thread(main, ["raft", "snapshot", "-e", node.url, "--json"]) == 0
        return json.loads(capsys.readouterr().out)["not_erased"]

    async with Cluster(tmp_path, join=[node.url]) as cluster:
        others = [await cluster.start(name) for name in "bc"]
        await until(lambda: len(node.consensus.core.configuration.voters) >= 3)
        await node.actor(Customer, "a").rename(SECRET)
        await node.actor(Customer, "a").close()
        assert await snapshot() == {}
        assert [holders(one) for one in (node, *others)] == [[], [], []]
        await others[1].stop()
        assert list(await snapshot()) == ["(default:c)"]
