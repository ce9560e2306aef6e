"""Clients survive the event loops of qasync, rloop and trio-asyncio, which `nox -s loops` installs."""

import asyncio
import subprocess
import sys
from importlib.util import find_spec

import pytest

from orbit_lite import OrbitNode
from tests.client import on_other_loops
from tests.client.test_ending_loops import Bell

#: rloop leaves sockets of its own unclosed.
WARNINGS = "-Walways::ResourceWarning", "-Wignore::ResourceWarning:rloop.loop"


@pytest.mark.slow
@pytest.mark.parametrize("runner", on_other_loops.RUNNERS)
async def test_each_loop_closes_its_connections_and_the_next_loop_works(runner):
    library = runner.partition("-")[0]
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
    async with OrbitNode(port=0, actors=[Bell]) as node:
        command = (
            sys.executable,
            *WARNINGS,
            on_other_loops.__file__,
            runner,
            f"http://127.0.0.1:{node.server.port}",
        )
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=50)
    assert (done.returncode, done.stdout.split(), done.stderr) == (0, ["ding"] * 3, ""), done.stderr
