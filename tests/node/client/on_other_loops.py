"""Call a node with the same clients from three event loops of another library. Arguments: `RUNNER URL`."""

import asyncio
import sys
from contextlib import closing
from importlib import import_module

from orbit_lite import BalancedChannel, Channel, ConnectionPool, OrbitClient
from orbit_lite.model import AddressableReference
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub


def qt_loop():
    application = import_module("PySide6.QtCore").QCoreApplication
    return import_module("qasync").QEventLoop(application.instance() or application([]))


def rust_loop():
    return import_module("rloop").new_event_loop()


def run_and_close(make_loop, work):
    with closing(make_loop()) as loop:
        loop.run_until_complete(work())


def run_in_runner(make_loop, work):
    with asyncio.Runner(loop_factory=make_loop) as runner:
        runner.run(work())


def run_in_trio(work):
    trio_asyncio = import_module("trio_asyncio")
    trio_asyncio.run(trio_asyncio.aio_as_trio(work))


RUNNERS = {
    "qasync-close": lambda work: run_and_close(qt_loop, work),
    "qasync-runner": lambda work: run_in_runner(qt_loop, work),
    "rloop-close": lambda work: run_and_close(rust_loop, work),
    "rloop-runner": lambda work: run_in_runner(rust_loop, work),
    "trio_asyncio-run": run_in_trio,
}


def main(runner, url):
    channel = Channel.from_url(url)
    pool = ConnectionPool()
    channels = channel, pool.channel(url), BalancedChannel(lambda: url)
    client = OrbitClient(url)

    async def call():
        for each in channels * 2:
            await HealthStub(each).check(HealthCheckRequest(), timeout=30)
        print(await client.invoke(AddressableReference.of("Bell", "a"), "ring", []))

    for _ in range(3):
        RUNNERS[runner](call)
        assert not channel.is_connected
        assert pool.stats.total_connections == 0


if __name__ == "__main__":
    main(*sys.argv[1:])
