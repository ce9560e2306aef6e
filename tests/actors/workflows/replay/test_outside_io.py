"""An error from I/O outside a step advises a step, and other errors do not."""

import asyncio
import json
import socket

import pytest

from orbit_lite import InvocationFailed
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop

ADVICE = "`await self.context.step("


@pytest.mark.parametrize("use", ["stream", "event", "wrapped", "in cleanup", "in a task group", "blocking socket"])
async def test_a_connection_that_was_open_before_the_run_advises_a_step(node, use):
    near, far = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=near)
    is_readable = asyncio.Event()  # as anyio's streams have, and so the pool of httpx
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(is_readable.wait(), 0.001)

    async def flow(me):
        if use == "stream":
            await reader.read(1)
        elif use == "event":
            await is_readable.wait()
        elif use == "wrapped":
            try:
                await is_readable.wait()
            except RuntimeError as error:
                raise node.Declined("no answer") from error
        elif use == "in cleanup":
            try:
                await me.context.step("parse", json.loads, "")
            finally:
                await is_readable.wait()
        elif use == "in a task group":
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(is_readable.wait())
        else:
            far.setblocking(False)
            far.recv(1)

    with far:
        async with node:
            run = await node.start(flow)
            await asyncio.gather(run.result(), return_exceptions=True)
            assert ADVICE in (await run.status()).problem
        writer.close()
        await writer.wait_closed()


@pytest.mark.parametrize("wrapping", ["none", "group", "cause", "cause in a group"])
@virtual_time
async def test_a_refused_connection_advises_a_step_once_however_it_is_wrapped(node, wrapping):
    async def connect():
        try:
            await asyncio.open_connection("127.0.0.1", 0)
        except TypeError as error:
            if "cause" in wrapping:
                raise LookupError("no server") from error
            raise

    async def flow(_):
        if "group" in wrapping:
            async with asyncio.TaskGroup() as tasks:  # as anyio connects, and so httpx
                tasks.create_task(connect())
        else:
            await connect()

    with pytest.raises(InvocationFailed) as failed:
        await node.run(flow)
    assert str(failed.value).count(ADVICE) == 1


@pytest.mark.parametrize("failure", ["own", "value", "step", "gathered step", "time limit"])
@virtual_time
async def test_other_failures_advise_no_step(node, failure):
    async def refuse():
        raise ConnectionRefusedError from OSError()

    async def flow(me):
        if failure == "own":
            raise RuntimeError
        if failure == "value":
            json.loads("")
        elif failure == "step":
            await me.context.step("connect", refuse)
        elif failure == "gathered step":
            await asyncio.gather(me.context.step("connect", refuse))
        else:
            await asyncio.wait_for(me.context.sleep(9), 1)

    with pytest.raises(InvocationFailed) as failed:
        await node.run(flow)
    assert ADVICE not in str(failed.value)
