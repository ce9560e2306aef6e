"""A workflow gets what its step has returned, the first time and in a replay."""

import asyncio
import math
from collections import deque, namedtuple
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.step_results import read_step_result, write_step_result
from orbit_lite.actors.values.forms import form_of
from orbit_lite.testing import virtual_time

WINTER = datetime(2027, 1, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Reading:
    at: datetime
    value: float | str
    history: dict[datetime, float]
    last: deque[float]

    def __post_init__(self):
        """Make the converter read the value back."""


def round_trip(value, annotation):
    form = form_of(annotation)
    text, _, notes = write_step_result(value, form, "it").partition("\n")
    return read_step_result(text, notes, form, "it", "" if form is None else form.stamp())


times = st.datetimes(datetime.fromisoformat("1990-01-01"), timezones=st.sampled_from([None, WINTER.tzinfo]))
floats = st.floats() | st.sampled_from([math.nan, -math.inf])
plain = st.recursive(floats | st.just("nan"), lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner))


@pytest.mark.slow
@given(times, floats | st.just("nan"), st.dictionaries(times, floats), floats, plain)
def test_a_result_is_read_as_it_was_written(at, value, history, last, anything):
    reading = Reading(at, value, history, deque([last], 3))
    for result, annotation in [(reading, Reading), (at, datetime), ([last], list[float]), (anything, Any)]:
        assert repr(round_trip(result, annotation)) == repr(result)


@pytest.mark.parametrize("annotation", [Any, list[Any], list[float | int | bool], tuple[int, float, bool, float]])
def test_the_numbers_of_numpy_become_those_of_python(annotation):
    numpy = pytest.importorskip("numpy")
    numbers = [numpy.int64(3), numpy.float32(1.5), numpy.True_, numpy.float32("nan")]
    container = getattr(annotation, "__origin__", list)
    assert repr(list(round_trip(container(numbers), annotation))) == "[3, 1.5, True, nan]"


async def measure() -> tuple[datetime, float]:
    return WINTER, math.nan


@pytest.mark.parametrize("in_transaction", [False, True])
@virtual_time
async def test_a_zone_and_nan_survive_a_replay(node, in_transaction):
    seen = []

    async def flow(me):
        seen.append(repr(await me.context.step("measure", *[me.context.transact] * in_transaction, measure)))
        await me.context.sleep("1h")

    run = await node.start(flow)
    await asyncio.sleep(1)
    await node.restart()
    await run.result()
    assert len(seen) > 1
    assert set(seen) == {repr((WINTER, math.nan))}


class CannotConnect(OSError):
    def __init__(self):
        self.key = namedtuple("Key", "host port")("example.com", 80)

    def __str__(self):
        return f"cannot connect to {self.key.host}"

    def __repr__(self):
        return f"CannotConnect({self.key.port})"


@virtual_time
async def test_a_replayed_exception_can_be_printed(node):
    async def post():
        raise CannotConnect

    async def flow(me):
        try:
            await me.context.step("post", post)
        except CannotConnect as error:
            return [str(error), repr(error)]

    assert await node.run(flow) == ["cannot connect to example.com", "CannotConnect('cannot connect to example.com')"]
