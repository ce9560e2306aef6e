"""A queue on three processes, of which each is killed once."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from orbit_lite.cli.demo.cluster import Cluster
from tests.actors.queues.queued_worker import Worker
from tests.helpers.processes import client_of
from tests.helpers.programs import importing_from

JOBS, KEYS, PATIENCE = 30, 3, 120.0


@pytest.mark.slow
@pytest.mark.real_loop
@pytest.mark.timeout(400)
async def test_a_queue_keeps_its_limits_and_finishes_every_job(tmp_path):
    (log := tmp_path / "jobs").touch()
    async with Cluster(3, "queued_worker", tmp_path, settings=importing_from(Path(__file__).parent)) as cluster:
        runs = []
        async with client_of(cluster, PATIENCE) as client:
            for node in cluster.nodes:
                runs += await asyncio.gather(
                    *(
                        client.launch(client.actor(Worker, job).work, str(log), job, queue_key=job % KEYS)
                        for job in range(len(runs), len(runs) + JOBS)
                    )
                )
                await runs[-JOBS].result(PATIENCE)
                await node.kill()
                await node.start()
            assert [await run.result(PATIENCE) for run in runs] == [*range(3 * JOBS)]
    lines = [*map(int, log.read_text(encoding="utf-8").split())]
    moments = [Counter(job % KEYS for job in {*lines[:at]} & {*lines[at:]}) for at in range(len(lines))]
    assert max(running.total() for running in moments) == 4
    assert max(max(running.values(), default=0) for running in moments) == 2
