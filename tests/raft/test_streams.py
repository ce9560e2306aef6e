"""Pieces go from the event loop to a thread as it takes them."""

import asyncio
import threading
from itertools import count

import pytest

from orbit_lite.errors import ConnectionLost, ParseError
from orbit_lite.raft.streams import consume_in_thread


async def test_a_slow_thread_holds_the_pieces_back_and_ends_before_a_cancelled_call():
    made, ends, may_go_on, is_full = [], [], threading.Event(), asyncio.Event()

    async def endless():
        for number in count():
            made.append(number)
            if len(made) == 6:
                is_full.set()
            yield b"x"

    def consume(pieces):
        next(pieces)
        may_go_on.wait()
        try:
            list(pieces)
        except ConnectionLost as error:
            ends.append(error)

    pieces = endless()
    call = asyncio.create_task(consume_in_thread(pieces, consume))
    try:
        await is_full.wait()
        await asyncio.sleep(0.05)
        assert len(made) == 6
        call.cancel()
        await asyncio.sleep(0.05)
        assert not call.done()
    finally:
        may_go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert ends
    await pieces.aclose()


async def test_the_thread_gets_an_error_after_the_pieces_before_it():
    taken = []

    async def broken():
        yield b"1"
        yield b""
        raise ParseError("broken")

    with pytest.raises(ParseError, match="broken"):
        await consume_in_thread(broken(), taken.extend)
    assert taken == [b"1", b""]
