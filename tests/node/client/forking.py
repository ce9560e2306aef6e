"""Programs that fork, for test_sessions.py: `python forking.py FUNCTION ARGUMENT...`."""

import asyncio
import gc
import importlib
import logging
import os
import socket
import sys
import warnings

from orbit_lite import ConfigurationError, OrbitClient, OrbitNode, actor
from orbit_lite.rpc import Channel
from orbit_proto.orbit.shared import ConnectionInfoRequestProto, ConnectionServiceStub


def in_child(function):
    """Run a function in a forked child, and wait for it."""
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    function()
    gc.collect()
    os._exit(0)


def say(*words):
    print(*words, flush=True)


def before_and_after_use(url):
    account = OrbitClient(url).actor("Account", "a")

    def add():
        say(asyncio.run(account.invoke("add", 1)))

    in_child(add)
    in_child(add)
    with asyncio.Runner() as parent:
        say(parent.run(account.invoke("add", 1)))
        in_child(add)
        in_child(add)
        say(parent.run(account.invoke("add", 1)))


def inside_a_transaction(url, kind):
    client, channel = OrbitClient(url), Channel.from_url(url)

    async def ask():
        await ConnectionServiceStub(channel).get_connection_info(ConnectionInfoRequestProto())

    async def child():
        say("child", await client.actor("Account", "child").invoke("add", 1))
        await ask()
        await client.close()
        channel.close()
        await channel.wait_closed()

    async def function():
        await client.actor("Account", "parent").invoke("add", 10)
        in_child(lambda: asyncio.run(child()))
        return await client.actor("Account", "parent").invoke("add", 10)

    async def parent():
        async with client, channel:
            await ask()
            say("parent", await client.transact(function))
            await ask()
            say("dials", client._nodes.pool.stats.endpoints[0].dials, channel.connections_made)

    with asyncio.Runner(loop_factory=importlib.import_module(kind).new_event_loop) as runner:
        runner.run(parent())


@actor("Counter")
class Counter:
    count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


def with_a_node(folder):
    """folder: the node's data_dir; empty for a node without one, whose seed never answers."""
    unused = socket.socket()
    unused.bind(("127.0.0.1", 0))
    port = unused.getsockname()[1]
    settings = {"data_dir": folder} if folder else {"seed_nodes": [f"127.0.0.1:{port}"]}
    node = OrbitNode(port=0, actors=[Counter], **settings)
    counter = node.actor(Counter, "a")

    def call():
        try:
            say(asyncio.run(counter.add()))
        except ConfigurationError as error:
            say("refused", error.executed.name)

    async def serve():
        try:
            async with node:
                in_child(call)
                say(await counter.add())
        except ConfigurationError as error:
            say("stopped" if "made before a fork" in str(error) else error)
            if not folder:
                await node.stop()

    in_child(lambda: asyncio.run(serve()))
    asyncio.run(serve())
    unused.close()


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)  # of forks in a process with threads
    logging.getLogger("orbit_lite").setLevel(logging.ERROR)
    globals()[sys.argv[1]](*sys.argv[2:])
