"""On an interpreter that the library does not know, it relies on none of its insides."""

import pytest

from tests.helpers.programs import run_python

PROGRAM = """
import asyncio, sys
name, sys.implementation.name = sys.implementation.name, "other"
import orbit_lite._base.fast
sys.implementation.name = name
del asyncio._enter_task, asyncio._leave_task

from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.actors.values.purity import is_pure
from orbit_lite.rpc import Channel, Server
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub

class Health(HealthBase):
    async def check(self, request):
        return HealthCheckResponse(status=1)

async def main():
    assert type(next(Wakeup(asyncio.get_running_loop()).__await__())) is asyncio.Future
    async with Server([Health()]) as server:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            for _ in range(4):
                assert (await HealthStub(channel).check(HealthCheckRequest())).status == 1

assert not is_pure(lambda self: 1, frozenset())
asyncio.run(main())
"""


@pytest.mark.slow
def test_calls_work_with_real_futures_and_no_method_counts_as_pure():
    assert run_python("-c", PROGRAM).stderr == ""
