"""The laws of cost rely on `on_each_call`: it must see every call, and must not crash PyPy."""

from pathlib import Path

import pytest

from tests.helpers.programs import run_python
from tests.helpers.tracing import on_each_call

pytestmark = pytest.mark.pypy

#: Many tasks end in three ways, while the watching goes on and off.
MANY_TASKS = """
import asyncio
from contextlib import nullcontext
from tests.helpers.tracing import on_each_call

calls = 0

def note(code):
    global calls
    calls += code.co_name == "inner"

def watched(is_on):
    return on_each_call(note) if is_on else nullcontext()

async def inner(future):
    async with asyncio.timeout(600):
        await future

async def outer(future):
    try:
        await inner(future)
    except ValueError:
        await asyncio.sleep(0)

async def main():
    for turn in range(30):
        futures = [asyncio.Future() for _ in range(3000)]
        with watched(turn % 3 == 0):
            tasks = [asyncio.create_task(outer(future)) for future in futures]
            await asyncio.sleep(0.01)
        with watched(turn % 2):
            for task in tasks[::3]:
                task.cancel()
            for future in futures[1::3]:
                future.set_exception(ValueError())
            for future in futures[2::3]:
                future.set_result(None)
            await asyncio.wait(tasks)

asyncio.run(main())
print(calls)
"""


def test_each_call_in_the_block_is_noted_once():
    def double(number):
        return 2 * number

    codes = []
    with on_each_call(codes.append):
        double(double(1))
    double(1)
    assert codes.count(double.__code__) == 2


@pytest.mark.slow
def test_compiled_coroutines_are_watched_without_a_crash():
    root = Path(__file__).parents[2]
    done = run_python("-c", MANY_TASKS, cwd=root)
    assert int(done.stdout) == (10 + 15) * 3000  # the watched starts, and the watched ends
