"""A child that a step forks has none of its node's signal handlers, locks or listeners."""

import pytest

from tests import needs
from tests.helpers.programs import run_python

PROGRAM = """
import asyncio, multiprocessing, time
from orbit_lite import OrbitNode, actor, workflow

forking = multiprocessing.get_context("fork")

def sleeper():
    child = forking.Process(target=time.sleep, args=(100,), daemon=True)
    child.start()
    return child

def convert() -> list[int | None]:
    with forking.Pool(2) as pool:
        pool.map(abs, range(4))
    codes = []
    for _ in range(5):
        child = sleeper()
        child.terminate()  # perhaps before the child has run at all
        child.join(10)
        codes.append(child.exitcode)
        child.kill()
    forking.Process(target=lambda: (has_begun.set(), time.sleep(100)), daemon=True).start()
    has_begun.wait()
    return codes

has_begun = forking.Event()

@actor("Jobs")
class Jobs:
    @workflow
    async def convert(self) -> list[int | None]:
        return await self.context.step("convert", convert)

async def main():
    async with OrbitNode(port=0, actors=[Jobs], data_dir="data", new_cluster=True) as node:
        ready = asyncio.Event()
        serving = asyncio.create_task(node.serve_forever(on_ready=ready.set))
        await ready.wait()
        print(set(await node.actor(Jobs, "a").convert()), node.state.name)
        port = node.info.port
    await serving
    async with OrbitNode(port=port, data_dir="data"):
        print("restarted beside", len(multiprocessing.active_children()))

asyncio.run(main())
"""


@pytest.mark.slow
@needs.fork
@pytest.mark.pypy
def test_a_forked_child_is_no_node(tmp_path):
    done = run_python("-c", PROGRAM, status=None, cwd=tmp_path)
    assert done.stdout.splitlines() == ["{-15} ACTIVE", "restarted beside 1"], done.stderr
