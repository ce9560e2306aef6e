"""Runs `shop` as a process, which a test kills and starts again."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

from releases import environment
from tests.helpers.waiting import until


@asynccontextmanager
async def running(folder, code=None, **options):
    """Run the node until the block ends, and then kill it. `code` is the folder of a release, or None for ours."""
    variables = environment(code)
    variables["PYTHONPATH"] += os.pathsep + str(Path(__file__).parent)
    command = sys.executable, "-P", "-c", "import shop; shop.main()", json.dumps(options)
    node = await asyncio.create_subprocess_exec(
        *command, cwd=folder, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert await node.stdout.readline()
        yield
    finally:
        node.kill()
        await node.communicate()
        (folder / "crashed").touch()


async def until_waiting(folder, names):
    """Wait until each piece of work has booked its second payment."""
    await until(lambda: all((folder / f"waits {name}").exists() for name in names), every=0.05, within=None)


async def end_of(client, name, has_ended=lambda is_parked, _: is_parked):
    """Wait until a scheduled call is gone or parked. Return its problem, or ""."""
    cashier = client.actor("Cashier", name)
    while True:
        calls = await cashier.invoke("calls")
        if not calls or has_ended(*calls[0]):
            return calls[0][1] if calls else ""
        await asyncio.sleep(0.1)
