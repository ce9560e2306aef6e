"""Compressed messages of one peer do not delay the others."""

from __future__ import annotations

import asyncio
import gzip

import pytest

from orbit_lite.rpc import Internal
from orbit_lite.rpc.link.unpacking import TURN, Unpacker

BOMB = gzip.compress(bytes(TURN), 9)  # 282 bytes


async def promptly(unpacking):
    """Return the result, which must come within a few turns of the loop."""
    task = asyncio.create_task(unpacking)
    for _ in range(20):
        await asyncio.sleep(0)
        if task.done():
            return task.result()
    task.cancel()
    pytest.fail("the message still waits after 20 turns of the loop")


async def test_a_turn_of_the_loop_unpacks_little_however_many_messages_wait() -> None:
    """Otherwise 50 small messages could take as long as 50 megabytes."""
    loop = asyncio.get_running_loop()
    connections = [Unpacker(loop) for _ in range(10)]
    done = most = before = 0

    async def unpack(unpacker: Unpacker) -> None:
        nonlocal done
        for _ in range(5):
            assert len(await unpacker.unpack(BOMB, TURN)) == TURN
            done += 1

    tasks = [asyncio.create_task(unpack(unpacker)) for unpacker in connections]
    for _ in range(500):
        await asyncio.sleep(0)
        most, before = max(most, done - before), done
    assert (done, most) == (50, 1)
    await asyncio.gather(*tasks)


async def test_a_neighbour_waits_for_one_message_of_each_connection_only() -> None:
    loop = asyncio.get_running_loop()
    busy, neighbour = Unpacker(loop), Unpacker(loop)
    unpacked = 0

    async def unpack() -> None:
        nonlocal unpacked
        await busy.unpack(BOMB, TURN)
        unpacked += 1

    tasks = [asyncio.create_task(unpack()) for _ in range(100)]
    await asyncio.sleep(0)
    assert await promptly(neighbour.unpack(gzip.compress(b"x"), TURN)) == b"x"
    assert unpacked <= 4
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert await promptly(busy.unpack(gzip.compress(b"x"), TURN)) == b"x", "those who left hold up nobody"


async def test_an_invalid_message_does_not_delay_others() -> None:
    unpacker = Unpacker(asyncio.get_running_loop())
    for _ in range(3):
        with pytest.raises(Internal):
            await promptly(unpacker.unpack(b"no gzip", TURN))
    assert await promptly(unpacker.unpack(gzip.compress(b"x"), TURN)) == b"x"


async def test_a_message_is_unpacked_without_a_second_copy() -> None:
    tracemalloc = pytest.importorskip("tracemalloc", reason="PyPy does not trace its memory")
    size = 16 << 20
    packed = gzip.compress(bytes(size), 1)
    tracemalloc.start()
    try:
        assert len(await Unpacker(asyncio.get_running_loop()).unpack(packed, size)) == size
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1.3 * size
