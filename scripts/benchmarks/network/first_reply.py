"""The CPU time of a whole process, from its start to its first reply. It runs from bytecode, as if installed."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial

import orbit_lite
from benchmarks.processes import environment
from benchmarks.run import OURS, Run, Step

SCENARIO, CASES = "first-reply", ("Channel", "OrbitClient")

_FRAME = """
import asyncio, sys, time
{}
async def main(port):
    async with {} as client:
        assert {}
        print(time.process_time(), *sys.modules)
asyncio.run(main(int(sys.argv[1])))
"""
#: As betterproto's own compiler writes them, with its import for the base of the service.
_PLAIN_HEALTH = """
from dataclasses import dataclass
import betterproto, betterproto.grpc.grpclib_server
from grpclib.client import Channel
@dataclass(eq=False, repr=False)
class HealthCheckRequest(betterproto.Message):
    service: str = betterproto.string_field(1)
@dataclass(eq=False, repr=False)
class HealthCheckResponse(betterproto.Message):
    status: int = betterproto.int32_field(1)
class HealthStub(betterproto.ServiceStub):
    async def check(self, request):
        return await self._unary_unary("/grpc.health.v1.Health/Check", request, HealthCheckResponse)
"""
_OUR_HEALTH = "from orbit_lite import Channel; from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub"
_CHECK = "Channel('127.0.0.1', port)", "(await HealthStub(client).check(HealthCheckRequest())).status == 1"
_BELL = """
from orbit_lite import OrbitClient, actor
@actor("Bell")
class Bell:
    async def ring(self) -> int: ...
"""
PROGRAMS = {
    "grpclib": _FRAME.format(_PLAIN_HEALTH, *_CHECK),
    "Channel": _FRAME.format(_OUR_HEALTH, *_CHECK),
    "OrbitClient": _FRAME.format(
        _BELL, "OrbitClient(f'127.0.0.1:{port}')", "await client.actor(Bell, 'a').ring() == 1"
    ),
}


def first_reply(run: Run) -> Iterator[Step]:
    yield SCENARIO, partial(measure, run)


def measure(run: Run) -> None:
    names = list(PROGRAMS) * (1 + 3 * run.repeats)
    with tempfile.TemporaryDirectory() as bytecode:
        variables = environment({"PYTHONPYCACHEPREFIX": bytecode, "PYTHONDONTWRITEBYTECODE": ""})
        found = asyncio.run(run_programs([PROGRAMS[name] for name in names], variables))
    for name, (seconds, *modules) in list(zip(names, found, strict=True))[len(PROGRAMS) :]:  # the first ones compile
        figures = {"cpu_ms": float(seconds) * 1e3, "modules": len(modules)}
        for case in CASES:
            if name in (case, "grpclib"):
                run.results.add(SCENARIO, case, OURS if name == case else name, figures)


async def run_programs(programs: list[str], variables: dict[str, str] | None = None) -> list[list[str]]:
    """Run each program with the port of a node, and return the words that it has printed."""

    @orbit_lite.actor("Bell")
    class Bell:
        async def ring(self) -> int:
            return 1

    def words_of(program: str) -> list[str]:
        command = [sys.executable, "-P", "-c", program, str(node.port)]
        return subprocess.check_output(command, env=variables, text=True).split()

    async with orbit_lite.OrbitNode(port=0, actors=[Bell]) as node:
        return [await asyncio.to_thread(words_of, program) for program in programs]
