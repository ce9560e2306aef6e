"""`timeout=math.inf` lifts a call's time limit."""

import asyncio
import math

from betterproto.lib.google.protobuf import StringValue

from orbit_lite import BalancedChannel, ConnectionPool
from orbit_lite.model import AddressableReference
from tests.helpers.echo import PATH


async def test_an_infinite_timeout_is_not_sent(serve):
    async def has_deadline(call):
        await call.recv_message()
        await call.send_message(StringValue(str(call.deadline is not None)))

    served = await serve(has_deadline)
    url = served.channel.endpoint.url
    async with ConnectionPool() as pool:
        for channel in served.channel, pool.channel(url), BalancedChannel(url, pool=pool):
            for timeout in math.inf, 1e12, math.inf, 30:
                reply = await channel.unary_unary(PATH, StringValue(), StringValue, timeout=timeout)
                assert reply.value == str(timeout < math.inf)
    assert await served.unary(timeout=math.inf) == "False"


async def test_an_actor_call_with_an_infinite_timeout_outlasts_the_default_of_its_node():
    from orbit_lite import OrbitClient, OrbitNode, actor
    from orbit_lite.actors import ActorConfig

    @actor("Slow")
    class Slow:
        async def work(self) -> str:
            await asyncio.sleep(0.3)
            return "done"

    node = OrbitNode(port=0, actors=[Slow], actor_system=ActorConfig(invocation_timeout=0.05))
    async with node, OrbitClient(f"http://127.0.0.1:{node.server.port}") as client:
        assert await client.invoke(AddressableReference.of("Slow", "a"), "work", [], timeout=math.inf) == "done"
