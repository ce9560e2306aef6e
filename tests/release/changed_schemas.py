"""Save messages in each place, or print what each place gives. Saving runs on 0.8.0 and on later code.

`changed_schemas.py save|read HOURS` runs in a folder with the generated package `made`, and with `values.json`, which
has a value for each message class. The clock is HOURS ahead.
"""

import asyncio
import json
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import orbit_lite
from orbit_lite import ActorContext, DurableDict, OrbitError, OrbitNode, actor, workflow
from orbit_lite.codec.json import from_json

sys.path.insert(0, os.getcwd())
from made import shop

VALUES = json.loads(Path("values.json").read_text(encoding="utf-8"))
RUNS = ("argument", "default", "step", "signal")


def declare(name):
    kind = getattr(shop, name)
    expected = from_json(kind, VALUES[name])

    def verdict(value):
        return "right" if value == expected else f"wrong: {value}"

    async def make() -> kind:
        return expected

    @dataclass
    class Shelf:
        field: kind | None = None
        delivered: str = ""

    @actor(f"Whole{name}")
    class Whole:
        state: kind

        async def put(self) -> None:
            self.state = expected

        async def get(self) -> str:
            return verdict(self.state)

    @actor(name, events=kind)
    class Keeper:
        """Each place has an actor of its own, whose key is the place."""

        state: Shelf
        context: ActorContext
        if not orbit_lite.__version__.startswith("0.8."):  # that release has no messages in collections
            items: DurableDict[str, kind]

        async def put(self, place: str) -> None:
            if place == "field":
                self.state.field = expected
            elif place == "item" and hasattr(self, "items"):
                self.items["a"] = expected
            elif place == "event":
                self.context.publish(expected)
            elif place == "call":
                self.context.later("deliver", expected, after=3600, name="delivery")
            elif place == "signal":
                self.context.signal("value", expected)

        async def get(self, place: str) -> str:
            if place == "call":
                return self.state.delivered or "".join(call.problem for call in await self.context.recorder.scheduled())
            return verdict(self.state.field if place == "field" else await self.items.get("a"))

        async def deliver(self, value: kind) -> None:
            self.state.delivered = verdict(value)

        async def answer(self) -> kind:
            self.state.delivered = "once"
            return expected

        async def release(self) -> None:
            self.context.signal("release", True)

        async def _when_released(self, value):
            await self.context.wait("release")
            return verdict(value)

        @workflow
        async def result(self) -> kind:
            return expected

        @workflow
        async def argument(self, value: kind) -> str:
            return await self._when_released(value)

        @workflow
        async def default(self, value: kind = expected) -> str:
            return await self._when_released(value)

        @workflow
        async def step(self) -> str:
            return await self._when_released(await self.context.step("make", make))

        @workflow
        async def signal(self) -> str:
            return await self._when_released(await self.context.wait("value", type=kind))

    for cls in (Whole, Keeper):  # `actors check` looks for classes in the module
        cls.__name__ = cls.__qualname__ = cls.__name__ + name
        globals()[cls.__name__] = cls
    return Whole, Keeper, expected, verdict


TYPES = {name: declare(name) for name in VALUES}


async def reach(run, *states):
    while (status := await run.status()) not in states:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    return status


async def save(node, name):
    whole, keeper, value, _ = TYPES[name]
    await node.actor(whole, "state").put()
    await node.actor(keeper, "answer", idempotency_key=name).answer()
    for place in ("result", *RUNS):
        arguments = [value] if place == "argument" else []
        run = await node.launch(getattr(node.actor(keeper, place), place), *arguments, id="run")
        await reach(run, "waiting", "completed")
    for place in ("field", "item", "event", "call", "signal"):
        await node.actor(keeper, place).put(place)


async def read_data(node, name, place):
    whole, keeper, _, verdict = TYPES[name]
    if place == "state":
        return await node.actor(whole, place).get()
    if place == "answer":
        return verdict(await node.actor(keeper, place, idempotency_key=name).answer())
    if place == "result":
        return verdict(await node.get_run(node.actor(keeper, place).result, "run").result())
    if place == "event":
        async with node.events(node.actor(keeper, place)) as events:
            return verdict((await anext(events))[1])
    return await node.actor(keeper, place).get(place)


async def read_work(node, name, place, is_held):
    """Let a run or a scheduled call go on. Wait for its end, or only for its refusal if the check has foretold that."""
    keeper = node.actor(TYPES[name][1], place)
    if place == "call":
        while not (outcome := await keeper.get(place)).startswith(("right", "wrong")):
            if outcome and is_held:
                return f"refused: {outcome}"
            await asyncio.sleep(0.02)
        return outcome
    await keeper.release()
    run = node.get_run(getattr(keeper, place), "run")
    status = await reach(run, "completed", "failed", *(["paused"] if is_held else []))
    return f"refused: {status.problem}" if status == "paused" else await run.result()


async def problems_of(node):
    """Return the type and the key of each actor for which `actors check` reports a problem."""
    command = ["actors", "check", "--actors=changed_schemas", "--json", "--limit=9999", f"--endpoint={node.url}"]
    check = await asyncio.create_subprocess_exec(sys.executable, "-m", "orbit_lite", *command, stdout=-1)
    findings = json.loads((await check.communicate())[0])["findings"]
    return {(finding["type"], finding["key"]) for finding in findings if not finding["is_warning"]}


async def read(node):
    problems = await problems_of(node)
    outcomes = {name: {} for name in TYPES}
    for name, places in outcomes.items():
        for place in ("call", *RUNS):
            places[place] = await read_work(node, name, place, (name, place) in problems)
    from orbit_lite.actors.values.changes.stamps import doubt_listeners  # a release only saves

    doubts = []
    doubt_listeners.append(doubts.append)
    for name, places in outcomes.items():
        for place in ("state", "field", "item", "event", "answer", "result"):
            doubts.clear()
            try:
                outcome = await read_data(node, name, place)
                places[place] = f"{outcome}, warned: {doubts}" if doubts else outcome
            except OrbitError as error:
                places[place] = f"refused: {error}"
    print(json.dumps(outcomes))


async def main(verb):
    classes = [cls for declared in TYPES.values() for cls in declared[:2]]
    async with OrbitNode(node_id="one", port=0, data_dir="data", actors=classes) as node, asyncio.timeout(200):
        if verb == "read":
            await read(node)
        else:
            for name in TYPES:
                await save(node, name)


if __name__ == "__main__":
    real = time.time_ns
    time.time_ns = lambda: real() + int(sys.argv[2]) * 3600 * 10**9
    time.time = lambda: time.time_ns() / 1e9
    asyncio.run(main(sys.argv[1]))
