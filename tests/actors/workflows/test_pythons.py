"""Runs that another Python has begun, with another hash seed, end as they would have there.

ORBIT_FIRST_PYTHON names that Python: nox gives the oldest CPython. It runs this file as a program.
"""

import asyncio
import json
import os
import site
import subprocess
import sys
from pathlib import Path

import pytest

import orbit_lite
import orbit_proto
from orbit_lite import OrbitNode, actor, step_key, workflow

pytestmark = [pytest.mark.pypy, pytest.mark.repeated(by="variants")]

DAY = 86_400
seen = {}


async def draw(*_):
    return step_key()


async def equal_steps(context):
    async def branch():
        return [str(context.uuid()), await context.step("draw", draw), await context.step("draw", draw)]

    nested = asyncio.wait_for(asyncio.wait_for(branch(), DAY), DAY)
    return await asyncio.gather(nested, asyncio.wait_for(branch(), DAY), branch())


async def timers(context):
    works = asyncio.sleep(0.01), context.wait("never"), context.wait("never")
    tasks = [*map(asyncio.create_task, map(asyncio.wait_for, works, (DAY, DAY, 0.01)))]
    await asyncio.wait(tasks[::2])
    return [task.done() and repr(task.exception()) for task in tasks]


async def sets(context):
    async def branch(name):
        return name, await asyncio.wait_for(context.step("draw", draw, name, set("xyz")), DAY)

    by_name = dict(await asyncio.gather(*map(branch, set("abcdef"))))
    done, _ = await asyncio.wait([asyncio.create_task(branch(name)) for name in "ghijklmno"])
    return [by_name, [task.result()[0] for task in done]]


FLOWS = {flow.__name__: flow for flow in (equal_steps, timers, sets)}


@actor("Order")
class Order:
    @workflow
    async def flow(self, name):
        seen[name] = await FLOWS[name](self.context)
        await self.context.wait("go")
        return seen[name]

    async def go(self):
        self.context.signal("go")


async def begin(folder):
    async with OrbitNode(port=0, data_dir=folder, actors=[Order]) as node:
        for name in FLOWS:
            run = await node.launch(node.actor(Order).flow, name, id=name)
            while await run.status() == "running":  # noqa: ASYNC110
                await asyncio.sleep(0.02)


async def finish(folder):
    async with OrbitNode(port=0, data_dir=folder, actors=[Order]) as node:
        await node.actor(Order).go()
        return {name: await node.get_run(node.actor(Order).flow, name).result(30) for name in FLOWS}


@pytest.mark.slow
def test_runs_of_another_python_end_with_what_they_saw_there(tmp_path):
    own = [str(Path(package.__file__).parents[1]) for package in (orbit_lite, orbit_proto)]
    paths = os.pathsep.join([*own, *site.getsitepackages()])
    command = [os.environ.get("ORBIT_FIRST_PYTHON", sys.executable), __file__, str(tmp_path)]
    there = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": paths, "PYTHONHASHSEED": "77"})
    assert asyncio.run(finish(tmp_path)) == json.loads(there)


if __name__ == "__main__":
    asyncio.run(begin(sys.argv[1]))
    json.dump(seen, sys.stdout)
