"""A deleted key leaves disks and exports."""

import asyncio

import pytest

from orbit_lite import DurableDict, OrbitNode, actor
from orbit_lite.actors.collections import dict as _dict
from tests.helpers.programs import run_python

SECRET = "first@example.org"


@actor("Club")
class Club:
    members: DurableDict[str, int]
    visits: DurableDict[tuple[int, str], int]

    async def join(self, address: str) -> None:
        self.members[address] = self.visits[1, address] = 1

    async def leave(self, address: str) -> None:
        del self.members[address]
        await self.visits.pop((1, address))

    async def close(self) -> None:
        self.members.clear()
        self.visits = {}


def has_secret(path):
    return path.is_file() and any(form.encode() in path.read_bytes() for form in (SECRET, SECRET.encode().hex()))


@pytest.mark.slow
@pytest.mark.real_loop
async def test_no_file_has_a_deleted_key_even_if_the_last_release_has_put_it_into_a_header(tmp_path, monkeypatch):
    def command(*words):
        return asyncio.to_thread(run_python, "-m", "orbit_lite", *words, "-e", node.url)

    async with OrbitNode(port=0, data_dir=tmp_path / "data", actors=[Club]) as node:
        new, closed, old, older = (node.actor(Club, key) for key in range(4))
        with monkeypatch.context() as patch:
            patch.setattr(_dict, "without_key", bytes)
            await asyncio.gather(old.join(SECRET), older.join(SECRET))
            await older.leave(SECRET)
        await asyncio.gather(new.join(SECRET), closed.join(SECRET))
        await node.consensus.take_snapshot()
        assert any(map(has_secret, tmp_path.rglob("*")))
        await asyncio.gather(new.leave(SECRET), old.leave(SECRET), closed.close())
        await command("actors", "export", tmp_path / "all.jsonl")
        await older.join("second@example.org")
        await command("raft", "snapshot")
    assert [*filter(has_secret, tmp_path.rglob("*"))] == []
