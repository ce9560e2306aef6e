"""Fixtures that start a server under attack, in this process or in its own, and hostile servers."""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import orbit_lite
from orbit_lite.http2 import Http2Config
from orbit_lite.rpc import Channel, Server, ServerConfig
from tests.faults.scene import PATIENCE, Alone, Attacked, Peer, Serve, Target
from tests.helpers.frames import PREFACE


@pytest.fixture
async def serve() -> AsyncIterator[Callable[..., Awaitable[Attacked]]]:
    """Starts a server and its victim. Afterwards: the victim saw no error, the server serves, and nothing is left."""
    before = asyncio.all_tasks()
    made: list[tuple[Attacked, asyncio.Task[None]]] = []

    async def make(
        *, http2: dict[str, Any] | None = None, guard: Any = None, keep_alive_interval: float = 7200.0, **options: Any
    ) -> Attacked:
        target = Target()
        limits = http2 or {}
        if "preface_timeout" in limits:
            options["handshake_timeout"] = limits["preface_timeout"]
        config = ServerConfig(**{"cancel_grace": 1.0, "http2": Http2Config(**limits), **options})
        object.__setattr__(config, "keep_alive_interval", keep_alive_interval)  # also below what may be configured
        server = Server([target], config=config, guard=guard)
        await server.start("127.0.0.1", 0)
        attacked = Attacked(server, target, Channel("127.0.0.1", server.port))
        await attacked.call()
        made.append((attacked, asyncio.create_task(attacked.run_victim(), name="victim")))
        return attacked

    yield make
    for attacked, victim in made:
        for peer in attacked.peers:
            peer.close()
        done = attacked.calls
        attacked.target.release.set()
        await attacked.call("after the attack, on the old connection")
        victim.cancel()
        await asyncio.wait([victim])
        fresh = Channel("127.0.0.1", attacked.server.port)
        await attacked.settle()
        attacked.channel.close()
        await attacked.channel.wait_closed()
        attacked.channel = fresh
        await attacked.call("after the attack, on a new connection")
        fresh.close()
        await fresh.wait_closed()
        attacked.server.close()
        await attacked.server.wait_closed()
        assert not attacked.errors, attacked.errors[:3]
        assert done > 1, "the victim made no call"
        assert attacked.target.alive == 0
        assert attacked.server.connections == 0
    await asyncio.sleep(0)
    left = {task for task in asyncio.all_tasks() - before - {asyncio.current_task()} if not task.done()}
    assert not left, left


@pytest.fixture
async def attacked(serve: Serve) -> Attacked:
    """A server with the default limits."""
    return await serve()


@pytest.fixture
async def peer(attacked: Attacked) -> Peer:
    """An attacker that is connected to that server."""
    return await attacked.connect()


@pytest.fixture
def alone() -> Iterator[Alone]:
    """The target, served by another process."""
    if not Path("/proc/self/statm").exists():
        pytest.skip("memory of a process is read from /proc")
    root = Path(orbit_lite.__file__).parents[1]
    path = os.pathsep.join([str(root), *filter(None, sys.path)])
    process = subprocess.Popen(
        [sys.executable, str(Path(__file__).with_name("alone.py"))],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": path},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    with process:
        try:
            yield Alone(process, int(process.stdout.readline()))
        finally:
            process.stdin.close()  # the server ends then
            try:
                assert process.wait(PATIENCE) == 0
            finally:
                process.kill()


@pytest.fixture
async def hostile() -> AsyncIterator[Callable[..., Awaitable[Channel]]]:
    """Runs a script against each connection of a client, and gives the client's channel."""
    loop = asyncio.get_running_loop()
    before = asyncio.all_tasks()
    listeners: list[socket.socket] = []
    channels: list[Channel] = []
    tasks: set[asyncio.Task[None]] = set()

    async def run(script: Callable[[Peer], Awaitable[None]], peer: Peer, preface: bool) -> None:
        try:
            if preface:
                assert await peer.read(len(PREFACE)) == PREFACE
                await peer.send(peer.settings())
            await script(peer)
        except EOFError:
            pass  # the client has gone
        finally:
            peer.close()

    async def make(
        script: Callable[[Peer], Awaitable[None]], *, preface: bool = True, redial_initial: float = 0.0, **options: Any
    ) -> Channel:
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        listeners.append(listener)

        async def accept() -> None:
            while True:
                sock, _ = await loop.sock_accept(listener)
                task = asyncio.create_task(run(script, Peer(sock), preface))
                tasks.add(task)

        tasks.add(asyncio.create_task(accept()))
        channel = Channel("127.0.0.1", listener.getsockname()[1], redial_initial=redial_initial, **options)
        channels.append(channel)
        return channel

    yield make
    for channel in channels:
        channel.close()
        await channel.wait_closed()
    for task in tasks:
        task.cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    for listener in listeners:
        listener.close()
    failures = [one for one in results if isinstance(one, Exception)]
    assert not failures, failures
    await asyncio.sleep(0)
    left = {task for task in asyncio.all_tasks() - before - {asyncio.current_task()} if not task.done()}
    assert not left, left
    gc.collect(0)
