"""The listeners of futures that end together."""

import asyncio

import pytest

from orbit_lite._base.runtime.futures import Batched, settle, tell, when_done


async def test_each_listener_is_told_once_even_if_one_raises_or_comes_late():
    first, second, told = Batched(), Batched(), []
    first.listeners, second.listeners = [], []
    when_done(first, lambda _: 1 / 0)
    when_done(first, told.append)
    when_done(second, told.append)
    settle([first, second], None)
    with pytest.raises(ZeroDivisionError):
        tell(iter([first, second]))
    when_done(first, told.append)
    await asyncio.sleep(0)
    assert told == [first, second, first]
