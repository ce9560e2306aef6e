"""A step that waits for a thread does not begin once its run, its task or its node stops."""

import asyncio
import signal
import sys

import pytest

from orbit_lite.actors import ActorConfig
from tests import needs
from tests.actors.busy_threads import STEPS, THREADS, Campaign, Mailer, fill_threads, node_with, until_threads

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]


@pytest.fixture
def mailer():
    mailer = Mailer()
    yield mailer
    mailer.release.set()


async def count_begun(node, mailer):
    await until_threads(node, waiting=0)
    mailer.release.set()
    await until_threads(node, working=0, waiting=0)
    return len(mailer.begun)


@pytest.mark.parametrize("method", ["steps", "children"])
@pytest.mark.parametrize("how", ["cancel", "terminate"])
async def test_a_stopped_run_begins_no_waiting_step(mailer, method, how):
    async with node_with(mailer) as node:
        run = await fill_threads(node, method)
        await getattr(run, how)()
        assert await count_begun(node, mailer) == THREADS


@pytest.mark.parametrize("method", ["timeout", "group"])
async def test_cancelled_tasks_begin_no_waiting_step(mailer, method):
    async with node_with(mailer) as node:
        run = await fill_threads(node, method)
        await node.actor(Campaign, "all").stop()
        await run.result(20)
        assert await count_begun(node, mailer) == THREADS


async def test_shielded_steps_all_run_once_after_a_cancellation(mailer):
    async with node_with(mailer) as node:
        run = await fill_threads(node, "shielded")
        await run.cancel()
        mailer.release.set()
        await asyncio.gather(run.result(20), return_exceptions=True)
        assert sorted(mailer.begun) == list(range(STEPS))


async def test_cancelled_threads_that_hang_leave_their_places_to_other_runs(mailer):
    async with node_with(mailer, actor_system=ActorConfig(thread_grace=0.1)) as node:
        run = await fill_threads(node, "steps")
        await node.launch(node.actor(Campaign, "other").send, -1)
        await until_threads(node, waiting=STEPS - THREADS + 1)
        await run.cancel()
        assert await count_begun(node, mailer) == THREADS + 1


@pytest.mark.parametrize("how", ["drain", "stop"])
async def test_a_node_that_ends_leaves_its_waiting_steps_to_the_next(mailer, how, tmp_path):
    async with node_with(mailer, data_dir=tmp_path, new_cluster=True) as node:
        await fill_threads(node, "steps")
        ending = asyncio.create_task(getattr(node, how)())
        await asyncio.sleep(0)  # the task begins
        await asyncio.sleep(0)  # and so does the node's own
        mailer.release.set()
        await ending
    assert len(mailer.begun) == THREADS
    async with node_with(mailer, data_dir=tmp_path) as node:
        await node.get_run(node.actor(Campaign, "all").steps, "run").result(30)
    assert sorted(number for number in mailer.begun if number >= THREADS) == list(range(THREADS, STEPS))


SCRIPT = """
import asyncio, signal, sys
from contextlib import suppress
from tests.actors.busy_threads import Mailer, fill_threads, node_with

async def release_at_the_end(node):
    while node.state.name == "ACTIVE":
        await asyncio.sleep(0.001)
    mailer.release.set()

async def main():
    async with node_with(mailer) as node:
        await fill_threads(node, "steps")
        watcher = asyncio.create_task(release_at_the_end(node))
        if sys.argv[1] == "server":
            await node.serve_forever(on_ready=lambda: print("ready", flush=True))
        else:
            print("ready", flush=True)
            await asyncio.sleep(60)

signal.signal(signal.SIGINT, signal.default_int_handler)
mailer = Mailer()
with suppress(KeyboardInterrupt):
    asyncio.run(main())
print(len(mailer.begun))
"""


@pytest.mark.slow
@needs.signals
@pytest.mark.parametrize("program", ["script", "server"])
async def test_ctrl_c_begins_no_waiting_step(program, pytestconfig):
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", SCRIPT, program, stdout=asyncio.subprocess.PIPE, cwd=pytestconfig.rootpath
    )
    assert await process.stdout.readline() == b"ready\n"
    process.send_signal(signal.SIGINT)
    output, _ = await process.communicate()
    assert int(output) == THREADS
