"""Calls above an endpoint's concurrency limit wait in a queue."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from orbit_lite.errors import Executed, LoadShed, OverloadedError
from orbit_lite.rpc import BreakerConfig
from orbit_lite.rpc.client.admission import Admission
from orbit_lite.rpc.client.limit import LOWEST
from orbit_lite.rpc.wire.overload import shed_reply


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [0.0]
    monkeypatch.setattr("orbit_lite.rpc.client.admission.monotonic", lambda: now[0])
    monkeypatch.setattr("orbit_lite.rpc.client.limit.STALL", 0.001)
    return now


@pytest.fixture
def full(clock: list[float]) -> Admission:
    admission = Admission("http://a:1", BreakerConfig())
    admission.failed(LoadShed("shed", metadata=shed_reply(1.0).metadata), 0.0, calls=1, was_answered=True)
    while admission.admit_at_once(is_unary=True):
        pass
    return admission


async def enqueue(admission: Admission, count: int) -> list[asyncio.Task[None]]:
    tasks = [asyncio.create_task(admission.admit(inf, is_unary=True)) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


async def test_a_cancelled_call_leaves_its_place_to_the_next(full: Admission) -> None:
    before, after, following = await enqueue(full, 3)
    before.cancel()
    full.release()
    after.cancel()
    await following
    assert (full.limit.in_flight, len(full.wait_queue)) == (LOWEST, 0)


async def test_calls_that_never_end_do_not_lock_the_others_out(full: Admission, clock: list[float]) -> None:
    """They may be long polls, or wait for the very calls that are in the queue."""
    waiting = await enqueue(full, LOWEST)
    assert len(full.wait_queue) == LOWEST
    clock[0] += 1
    await asyncio.gather(*waiting)


async def test_the_wait_and_the_queue_are_limited(full: Admission, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(LoadShed, match="8 calls at a time") as refused:
        await full.admit(0.002, is_unary=True)
    assert refused.value.executed is Executed.NO
    monkeypatch.setattr("orbit_lite.rpc.client.admission.LONGEST_QUEUE", 0)
    with pytest.raises(OverloadedError, match="calls wait"):
        await full.admit(inf, is_unary=True)
    await full.admit(inf, is_unary=False)
    assert (full.limit.in_flight, len(full.wait_queue)) == (LOWEST, 0)
