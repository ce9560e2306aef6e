"""Runs with dormant recoveries go on after their shard's process was killed."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from orbit_lite import OrbitNode, actor, workflow
from orbit_lite.actors.workflows.activation.recoveries import dormant_time
from orbit_lite.model import AddressableReference
from orbit_lite.model.shards import shard_id, shard_of
from tests import needs

KEYS = [key for key in map(str, range(60)) if shard_of(AddressableReference.of("Errand", key), 2) == 1]


def is_first_attempt(file: Path) -> bool:
    """Leave the id of the first attempt's process in a file."""
    return not file.exists() and bool(file.write_text(str(os.getpid()), encoding="ascii"))


async def hang_once(file: str) -> None:
    if is_first_attempt(Path(file)):
        await asyncio.Event().wait()


@actor("Errand")
class Errand:
    @workflow
    async def run(self, file: str) -> int:
        await self.context.step("hang", hang_once, file)
        return self.context.shard


@needs.unix_sockets
@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_a_new_shard_finds_the_runs_of_its_killed_process(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2])
    async with OrbitNode(port=0, actors=[Errand], shards=2, shard_carrier="process", lease_duration=60) as node:
        files = [tmp_path / key for key in KEYS]
        runs = [await node.launch(node.actor(Errand, file.name).run, str(file)) for file in files]
        due = dormant_time(shard_id(node.node_id, 1))
        dormant = []
        while len(dormant) < len(KEYS) or not all(map(Path.exists, files)):
            await asyncio.sleep(0.1)
            dormant = await node._wiring.records.calls_at(due, len(KEYS))
        os.kill(int(files[0].read_text(encoding="ascii")), signal.SIGKILL)
        assert {await run.result(120) for run in runs} == {1}
