"""`python -m releases.keepers WHERE KEY VERB...` uses the keepers of KEY, and prints each value that comes back wrong.

WHERE is a node's URL, or the data folder of an embedded node. With the variable KEEPERS_IMPORT, the program imports
the library's client without using it: `first`, or `last`.
"""

# ruff: noqa: PLC0415  # the order of the imports is the subject

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

if os.environ.get("KEEPERS_IMPORT") == "first":
    from orbit_lite import OrbitClient
from releases.keepers.actors import LACKING, TYPES, VALUES

if os.environ.get("KEEPERS_IMPORT") == "last":
    from orbit_lite import OrbitClient  # noqa: F401

_PATIENCE = 120


async def _settled(run: Any, *states: str) -> None:
    while (status := await run.status()) not in states:
        if status in ("failed", "paused"):
            raise RuntimeError(f"a run is {status}")
        await asyncio.sleep(0.02)


async def _perform(caller: Any, name: str, key: str, verb: str) -> AsyncIterator[tuple[str, object]]:
    """Do what `verb` says with the keepers of one value. Yield each place that is read, and the value in it."""
    value = VALUES[name]
    whole, keeper = (caller.actor(cls, key) for cls in TYPES[name])
    match verb:
        case "write":
            await whole.put(value)
            await keeper.put(value)
            await _settled(await caller.launch(keeper.carry, value, False, id="ended"), "completed")
            await _settled(await caller.launch(keeper.carry, value, True, id="open"), "waiting")
        case "begin":
            await keeper.begin(key)
            await _settled(caller.get_run(keeper.carry, "ended"), "completed")
            await _settled(caller.get_run(keeper.carry, "open"), "waiting")
        case "visit":
            await keeper.visit()
        case "read":
            yield "argument", value if await keeper.is_expected(value) else "another value"
            yield "result", await keeper.result()
            yield "state", await whole.get()
            yield "field", (await keeper.shelf()).field
            if "items" not in LACKING:
                yield "item", await keeper.item()
            async with caller.events(keeper) as events:
                yield "event", (await anext(events))[1]
            yield "run's result", (await caller.get_run(keeper.carry, "ended").result())[0]
        case "finish":
            await keeper.release()
            run = caller.get_run(keeper.carry, "open")
            await _settled(run, "completed")
            argument, _, step = await run.result()
            yield "run's argument", argument
            yield "step", step
        case "deliver":
            while (await keeper.shelf()).scheduled is None:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
            yield "scheduled call", (await keeper.shelf()).scheduled
        case _:
            raise ValueError(verb)


def _open(where: str) -> Any:
    if "://" in where:
        from orbit_lite import OrbitClient

        return OrbitClient(where, request_timeout=_PATIENCE)
    from orbit_lite import OrbitNode

    return OrbitNode(node_id="one", port=0, data_dir=where, actors=[cls for pair in TYPES.values() for cls in pair])


async def main(where: str, key: str, *verbs: str) -> int:
    wrong = []
    async with _open(where) as caller, asyncio.timeout(_PATIENCE):
        for verb in verbs:
            for name, value in VALUES.items():
                try:
                    found = _perform(caller, name, key, verb)
                    wrong += [f"{name} as {place}: {other}" async for place, other in found if other != value]
                except Exception as error:  # noqa: BLE001  # the other values are still tried
                    wrong.append(f"{name}, {verb}: {error}")
            if wrong:
                break
    print(*wrong, sep="\n", end="")
    return 1 if wrong else 0


def _set_clock(now: float) -> None:
    offset = int((now - time.time()) * 1e9)
    real = time.time_ns
    time.time_ns = lambda: real() + offset
    time.time = lambda: time.time_ns() / 1e9


if "KEEPERS_NOW" in os.environ:  # scheduled calls fall due, and events and ended runs expire
    _set_clock(float(os.environ["KEEPERS_NOW"]))
sys.exit(asyncio.run(main(*sys.argv[1:])))
