"""Calls under nest_asyncio. It patches asyncio for good, so nested_app.py has the checks, in a process of its own."""

import asyncio
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite import Channel, Server
from orbit_lite._base.runtime.nesting import may_nest
from orbit_lite.services import GrpcHealthService
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub

APP = Path(__file__).with_name("nested_app.py")
CHECKS = ["channels", "tls", "grpcio", "actors"]


@pytest.mark.slow
@pytest.mark.skipif(find_spec("nest_asyncio") is None, reason="nest_asyncio is not installed")
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="nest_asyncio breaks asyncio.current_task and asyncio.timeout")
@pytest.mark.parametrize("when", ["first", "late"])
def test_callers_and_handlers_may_run_the_loop_again(when):
    done = subprocess.run([sys.executable, APP, when, *CHECKS], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.split()) == (0, CHECKS), done.stderr


def test_a_loop_of_an_unknown_class_takes_the_plain_path():
    class Foreign(asyncio.SelectorEventLoop):
        pass

    with asyncio.Runner(loop_factory=Foreign) as runner:
        assert may_nest(runner.get_loop())


def test_a_loop_that_we_cannot_run_closes_its_connections_when_it_cancels_its_tasks():
    class Guest(asyncio.SelectorEventLoop):
        """Only its host runs it, as with trio-asyncio."""

        is_host_calling = False

        def run_until_complete(self, work):
            self.is_host_calling = True
            return super().run_until_complete(work)

        def run_forever(self):
            assert self.is_host_calling
            self.is_host_calling = False
            super().run_forever()

    async def call(channel):
        await HealthStub(channel).check(HealthCheckRequest(), timeout=30)
        assert channel.is_connected

    def call_from_two_loops(channel):
        for _ in range(2):
            with asyncio.Runner(loop_factory=Guest) as runner:
                runner.run(call(channel))
            assert not channel._orbit_connector.dialer.connections

    async def main():
        async with Server([GrpcHealthService()]) as server:
            await server.start("127.0.0.1", 0)
            await asyncio.to_thread(call_from_two_loops, Channel("127.0.0.1", server.port))

    asyncio.run(main())


def test_a_loop_may_nest_only_if_it_has_the_mark_or_could_get_it(monkeypatch):
    monkeypatch.delitem(sys.modules, "nest_asyncio", raising=False)
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        assert not may_nest(loop)
        loop._nest_patched = True
        assert may_nest(loop)

    monkeypatch.setitem(sys.modules, "nest_asyncio", object())
    assert not may_nest(asyncio.AbstractEventLoop())  # as uvloop, it is no BaseEventLoop
