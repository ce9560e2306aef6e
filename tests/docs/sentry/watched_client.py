"""Calls through each kind of channel, and handles all errors. Each line of the input asks for one round of calls."""

import asyncio
import json
import sys
from contextlib import AsyncExitStack

from hello_proto.hello import GreeterStub, Person
from watchers import tell, watch

from orbit_lite import OrbitError, rpc
from orbit_lite.rpc.tracing import CallTracing

HEDGING = {"maxAttempts": 2, "hedgingDelay": "20s", "nonFatalStatusCodes": ["UNAVAILABLE"]}


async def greet(channel, name):
    try:
        await GreeterStub(channel).greet(Person(name=name), timeout=20)
    except OrbitError as error:
        return error.code.name
    return "OK"


async def greet_by_open_call(channel, name):
    try:
        async with rpc.open_call(GreeterStub(channel).greet, timeout=20) as call:
            await call.send_message(Person(name=name), end=True)
            await call.recv_message()
    except OrbitError as error:
        return error.code.name
    return "OK"


async def main(address):
    watch(sees_tasks=True)
    tracing = CallTracing(1.0)
    async with AsyncExitStack() as stack:
        pool = await stack.enter_async_context(rpc.ConnectionPool(tracing=tracing))
        channels = [
            await stack.enter_async_context(rpc.Channel(address, tracing=tracing, redial_initial=0.01)),
            pool.channel(address),
            rpc.BalancedChannel(address, pool=pool),
            rpc.BalancedChannel(
                address, pool=pool, service_config={"methodConfig": [{"name": [{}], "hedgingPolicy": HEDGING}]}
            ),
        ]
        while line := await asyncio.to_thread(sys.stdin.readline):
            calls = [greet(channels[0], "bug")] if "bug" in json.loads(line) else []
            for name in set(json.loads(line)) - {"bug"}:
                calls += [way(channel, name) for way in (greet, greet_by_open_call) for channel in channels]
            tell("ROUND", statuses=sorted(set(await asyncio.gather(*calls))), calls=len(calls))


asyncio.run(main(sys.argv[1]))
