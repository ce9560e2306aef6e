"""A request's messages arrive in time, or their call ends. In virtual time."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from orbit_lite.errors import Executed
from orbit_lite.rpc import DeadlineExceeded, Internal
from orbit_lite.rpc.link.budget import Backlog, Load
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.link.waiting import PACE
from orbit_lite.rpc.server.intake import Intake
from orbit_lite.rpc.wire.framing import MessageReader
from orbit_lite.testing.clock import virtual_time

MESSAGE = b"\0\0\0\0\3abc"
LARGE = b"\0" + (100 * PACE).to_bytes(4, "big")


class Arriving:
    """A stream, as `Intake` sees it. sent: the client's data with times; nothing follows."""

    receive_timeout: float | None = 30.0
    is_held_up = False

    h2 = None

    def __init__(self, *sent: tuple[float, bytes], ends: bool = False) -> None:
        self.loop = asyncio.get_running_loop()
        self.connection = SimpleNamespace(backlog=Backlog(Load(1 << 30)), inbox=SimpleNamespace(due_since=-1.0))
        self.sent = list(sent)
        self.is_complete = False
        self.ends = ends
        self.expected: list[int] = []
        self.reopened = 0
        self.there = b""
        self.held = 0

    def hold(self, size: int) -> int:
        self.held += size
        return size

    def free(self, size: int) -> None:
        self.held -= size

    def take(self) -> tuple[bytes, int] | None:
        data, self.there = self.there, b""
        return (data, len(data)) if data else None

    def reopen(self, size: int) -> None:
        self.reopened += size

    def expect(self, size: int, *, more_follow: bool, permit: object) -> None:
        self.expected.append(size)

    async def wait(self, until: float | None = None) -> bool:
        try:
            async with asyncio.timeout_at(until):
                await self.arrive()
        except TimeoutError:
            return False
        return True

    async def arrive(self) -> None:
        if not self.sent:
            if self.ends:
                self.is_complete = True
                return
            await asyncio.sleep(1e9)
        when, data = self.sent[0]
        await asyncio.sleep(max(0.0, when - self.loop.time()))
        del self.sent[0]
        self.there = data


def intake(stream: Arriving, *, is_unary: bool = False) -> Intake:
    return Intake(cast(Stream, stream), MessageReader(1 << 24), is_unary=is_unary)


@virtual_time
async def test_messages_are_read_and_their_room_is_given_back_when_they_are_complete() -> None:
    stream = Arriving((0.0, MESSAGE + MESSAGE[:6]), (1.0, MESSAGE[6:7]), (2.0, MESSAGE[7:]), ends=True)
    messages = intake(stream)
    assert await messages.next() == b"abc"
    assert stream.reopened == 13, "all but the byte that belongs to the next message"
    assert await messages.next() == b"abc"
    assert stream.reopened == 16
    assert stream.expected == [2, 1]
    assert await messages.next() is None
    assert stream.held == 0


@virtual_time
async def test_the_connection_counts_incomplete_messages() -> None:
    stream = Arriving((5.0, MESSAGE[:7]), (8.0, MESSAGE[7:]))
    reading = asyncio.create_task(intake(stream).next())
    await asyncio.sleep(7.0)
    assert stream.held == 2
    reading.cancel()
    await asyncio.wait([reading])
    assert stream.held == 0


@pytest.mark.parametrize(
    ("sent", "is_unary", "after"),
    [
        ([], True, 30.0),
        ([(10.0, MESSAGE[:7])], True, 30.0),
        ([(100.0, MESSAGE[:7])], False, 130.0),
        ([(1.0, LARGE), (30.0, bytes(20 * PACE))], False, 51.0),
        ([(1.0, LARGE), *[(10.0 * number, b"x") for number in range(1, 9)]], False, 31.0),
    ],
    ids=["nothing", "half", "half, later", "at its pace, then no more", "byte by byte"],
)
@virtual_time
async def test_a_message_that_stops_ends_its_call(
    sent: list[tuple[float, bytes]], is_unary: bool, after: float
) -> None:
    with pytest.raises(DeadlineExceeded, match="did not arrive in time") as caught:
        await intake(Arriving(*sent), is_unary=is_unary).next()
    assert asyncio.get_running_loop().time() == pytest.approx(after, abs=0.01)
    assert (caught.value.executed is Executed.NO) is is_unary


@virtual_time
async def test_a_stream_may_rest_between_its_messages() -> None:
    messages = intake(Arriving((3600.0, MESSAGE), (1e6, MESSAGE)))
    assert [await messages.next(), await messages.next()] == [b"abc", b"abc"]


@pytest.mark.parametrize("change", [{"receive_timeout": None}, {"is_held_up": True}], ids=["no limit", "our doing"])
@virtual_time
async def test_a_client_that_waits_for_the_server_is_not_late(change: dict[str, Any]) -> None:
    stream = Arriving((0.0, MESSAGE[:7]), (1000.0, MESSAGE[7:]))
    vars(stream).update(change)
    assert await intake(stream).next() == b"abc"


@virtual_time
async def test_a_request_that_ends_inside_a_message_is_refused() -> None:
    with pytest.raises(Internal, match="inside a message"):
        await intake(Arriving((0.0, MESSAGE[:7]), ends=True)).next()
