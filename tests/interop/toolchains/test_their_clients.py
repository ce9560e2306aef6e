"""Clients of grpc-go and grpc-java call our server."""

import asyncio
import json
import random
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager
from subprocess import PIPE

import pytest

from orbit_lite import Server
from orbit_lite.rpc import ServerConfig
from tests.interop.toolchains.service import Service


@pytest.fixture
async def serve():
    async def serve(service, port=0, **settings):
        server = await servers.enter_async_context(Server([service], config=ServerConfig(**settings)))
        await server.start("127.0.0.1", port, reuse_port=True)
        return server

    async with AsyncExitStack() as servers:
        yield serve


@asynccontextmanager
async def load(peer, command, port):
    """Let the peer call during the block. Afterwards, the dict has the number of calls for each outcome."""
    outcomes = {}
    with subprocess.Popen([*peer.command, command, str(port)], stdin=PIPE, stdout=PIPE) as process:  # noqa: ASYNC220
        try:
            async with asyncio.timeout(120):
                yield outcomes
                output, _ = await asyncio.to_thread(process.communicate)
        finally:
            process.kill()
    outcomes.update(json.loads(output))
    print(outcomes)


@pytest.mark.parametrize("settings", [{}, {"compression": "gzip"}], ids=["default", "gzip"])
async def test_the_official_cases_pass(peer, serve, settings):
    server = await serve(Service(), **settings)
    command = [*peer.command, "cases", str(server.port)]
    assert await asyncio.to_thread(subprocess.check_output, command, timeout=120) == b"passed\n"


async def test_calls_that_are_cancelled_early_cost_no_other_call(peer, serve):
    service = Service(delay=lambda: 0.005)
    async with load(peer, "cancel", (await serve(service)).port) as outcomes:
        await service.wait_for_answers(5000)
    assert list(outcomes) == ["OK"]
    assert len(service.clients) == 1


async def test_hedging_loses_no_call(java, serve):
    service = Service(delay=lambda: random.uniform(0.04, 0.06))  # so many a second attempt is cancelled at once
    async with load(java, "hedge", (await serve(service)).port) as outcomes:
        await service.wait_for_answers(3000)
    assert list(outcomes) == ["OK"]
    assert len(service.clients) == 1
    assert service.cancelled > 100


async def test_a_handover_of_the_port_loses_no_call(peer, serve):
    service = Service()
    server = await serve(service)
    port = server.port
    async with load(peer, "call", port) as outcomes:
        for _ in range(20):
            await service.wait_for_answers(300)
            old, service = server, Service()
            server = await serve(service, port)
            await old.drain(30)
    assert list(outcomes) == ["OK"]
