"""A web application for gevent. Each path is a check. Its clients are made at import, perhaps before patching."""

import asyncio
import gc
import os
import signal
import time

import gevent

from orbit_lite import BlockingChannel, BlockingClient, ConfigurationError
from orbit_lite.rpc.tls import client_context
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub

orbit = BlockingClient(cluster_file=os.environ["FILE"])
channel = BlockingChannel("localhost", int(os.environ["TLS_PORT"]), ssl=client_context(os.environ["PEM"]))
health = channel.stub(HealthStub)


def add(key):
    return orbit.actor("Room", key).invoke("add")


def together():
    """The first calls of both clients, of which none ends until all have begun."""
    calls = [gevent.spawn(orbit.actor("Room", str(key)).invoke, "meet") for key in range(10)]
    calls += [gevent.spawn(lambda: int(health.check(HealthCheckRequest()).status)) for _ in range(10)]
    return sum(call.get() for call in calls)


def stream():
    return len(list(health.watch(HealthCheckRequest())))


def transaction():
    return orbit.transact(lambda: add("t") + add("t"))


def timeout():
    with gevent.Timeout(0.05, False):
        orbit.run(lambda _: asyncio.Event().wait())
    return add("timeout")


def switch():
    """Another greenlet runs a loop of its own while ours is in the middle of a task."""

    async def inside(_):
        task = asyncio.current_task()
        return gevent.spawn(asyncio.run, asyncio.sleep(0.01, 5)).get(), asyncio.current_task() is task

    return orbit.run(inside)


def coroutine():
    """Only the greenlet that runs a loop may not block."""

    async def main():
        try:
            add("c")
        except ConfigurationError:
            return gevent.spawn(add, "c").get()

    return asyncio.run(main())


def fork():
    """The child makes calls of its own, and does not run the parent's."""
    ticks = set()

    async def tick(_):
        while True:
            ticks.add(os.getpid())
            await asyncio.sleep(0.001)

    ticking = gevent.spawn(orbit.run, tick)
    while not ticks:
        time.sleep(0.001)
    if not (child := os.fork()):
        count = add("fork")
        gc.collect()  # the finalizers of the parent's transports must print nothing
        os._exit(count + 10 * len(ticks))
    ticking.kill()
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), add("fork")


def interrupt():
    async def inside(_):
        asyncio.get_running_loop().call_soon(signal.default_int_handler, signal.SIGINT, None)
        await asyncio.Event().wait()

    try:
        orbit.run(inside)
    except KeyboardInterrupt:
        return add("interrupt")


def close():
    orbit.close()
    channel.close()


def app(environ, start_response):
    result = globals()[environ["PATH_INFO"][1:]]()
    start_response("200 OK", [])
    return [repr(result).encode()]
