"""A depot that keeps a parcel in each place, with the fields of a newer schema. For release 0.16.0 and later.

As a program, it serves the depot or calls it, in a folder that `generate` has prepared:

    python -m releases.newer_clients serve SETTINGS    prints the node's URL, and serves until its input ends
    python -m releases.newer_clients URL VERB KEY      prints, as JSON, the places that have lost something
"""

# The annotations are variables, and the generated packages exist only at run time.
# mypy: disable-error-code="no-any-return, valid-type"

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

from orbit_lite import ActorContext, DurableDict, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.codec import well_known
from releases.keepers import run

STYLES = ("default", "none")
_SCHEMA = """
syntax = "proto2";
package PACKAGE;
import "google/protobuf/any.proto";
message Label { optional string text = 1; MORE(optional int64 weight = 2;) }
message Seal { MORE(optional bytes code = 1;) }
message Parcel {
  optional string path = 1;
  optional Label label = 2;
  repeated Label spares = 3;
  map<int32, Label> by_floor = 4;
  optional google.protobuf.Any detail = 5;
  optional Seal seal = 6;
  oneof way { string street = 7; MORE(int32 locker = 8;) }
  MORE(optional string checksum = 9; repeated int32 sizes = 10;)
  extensions 100 to 199;
}
extend Parcel { optional string hint = 100; }
"""


def generate(folder: Path) -> None:
    """Write an older and a newer schema in each style, as the packages `parcels_STYLE.STYLE_older` and so on."""
    for style in STYLES:
        for age in "older", "newer":
            head, *rest = _SCHEMA.replace("PACKAGE", f"{style}_{age}").split("MORE(")
            parts = [part.replace(")", "", 1) if age == "newer" else part.partition(")")[2] for part in rest]
            (folder / f"{age}.proto").write_text("".join([head, *parts]), encoding="utf-8")
        options = f"--unset={style}", f"--out=parcels_{style}"
        run(folder, "orbit_lite", "generate", *options, "older.proto", "newer.proto")


def schema(style: str, age: str) -> Any:
    """Return a generated module."""
    return import_module(f"parcels_{style}.{style}_{age}")


def newer_parcel(style: str, size: int = 6) -> bytes:
    """Return what a newer client sends: a parcel with new fields at each depth, and with an extension."""
    newer = schema(style, "newer")
    label = newer.Label(text="a", weight=2**40)
    packing = well_known if style == "none" else well_known.default
    parcel = newer.Parcel(
        path="app",
        label=label,
        spares=[newer.Label(text="b"), newer.Label(weight=1)],
        by_floor={-3: label},
        detail=packing.Any.pack(schema(style, "older").Label.FromString(bytes(label))),
        seal=newer.Seal(code=b"\xff"),
        locker=0,
        checksum="c" * size,
        sizes=[1, 2],
    )
    newer.hint.set(parcel, "fragile")
    return bytes(parcel)


def depot_of(kind: Any) -> tuple[Any, Any]:
    """Return the actor whose whole state is a message of this class, and the actor that has the other places."""

    @dataclass
    class Shelf:
        field: kind | None = None
        scheduled: kind | None = None
        visits: int = 0

    async def echo(value: kind) -> kind:
        return value

    @actor("Whole")
    class Whole:
        state: kind

        async def put(self, value: kind) -> None:
            self.state = value

        async def get(self) -> kind:
            return self.state

    @actor("Depot", events=kind)
    class Depot:
        state: Shelf
        context: ActorContext
        items: DurableDict[str, kind]

        async def put(self, value: kind) -> kind:
            self.state.field = value
            self.state.visits += 1
            self.items["a"] = value
            self.context.publish(value)
            self.context.later("deliver", value, after=0.01)
            return value

        async def parse(self, data: bytes) -> None:
            self.state.field = self.items["a"] = kind.FromString(data)

        async def deliver(self, value: kind) -> None:
            self.state.scheduled = value

        async def as_bytes(self, value: kind) -> bytes:
            return bytes(value)

        async def each(self, values: dict[str, list[kind]]) -> AsyncIterator[kind]:
            for value in values["all"]:
                yield value

        async def shelf(self) -> Shelf:
            return self.state

        async def item(self) -> kind:
            return await self.items["a"]

        async def send(self, name: str, value: kind) -> None:
            self.context.signal(name, value, run="open")

        @workflow
        async def carry(self, value: kind, waits: bool) -> list[kind]:
            whole = self.context.actor(Whole, "steps")
            echoes = [await self.context.step("echo", echo, value) for _ in range(2)]
            await self.context.step("put", whole.put, value)
            called = await self.context.step("get", whole.get)
            await self.context.step("weigh", len, bytes(called) + bytes(echoes[0]) + bytes(value))
            if not waits:
                return [value]
            signal = await self.context.wait("first", type=kind)
            await self.context.wait("last", type=kind)
            return [value, echoes[1], called, signal]

    return Whole, Depot


async def store(caller: Any, actors: tuple[Any, Any], key: str, value: Any) -> None:
    """Save a message in each place."""
    whole, depot = (caller.actor(cls, key) for cls in actors)
    await whole.put(value)
    await caller.actor(actors[1], key, idempotency_key="first").put(value)
    await (await caller.launch(depot.carry, value, False, id="ended")).result()
    waiting = await caller.launch(depot.carry, value, True, id="open")
    while await waiting.status() != "waiting" or (await depot.shelf()).scheduled is None:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    await depot.send("first", value)


async def fetch(
    caller: Any, actors: tuple[Any, Any], key: str, value: Any, *, repeats: bool = True, has_streams: bool = True
) -> dict[str, Any]:
    """Return the message from each place of `store`, and let the open run end.

    Args:
        value: The message, which is also sent once more.
        repeats: Whether to repeat the keyed call and a launch of `store`.
        has_streams: False for a MemoryCluster.
    """
    whole, depot = (caller.actor(cls, key) for cls in actors)
    found = {}
    if repeats:
        found["saved answer"] = await caller.actor(actors[1], key, idempotency_key="first").put(value)
        await caller.launch(depot.carry, value, False, id="ended")
    shelf = await depot.shelf()
    if shelf.visits != 1:
        raise RuntimeError(f"the keyed call has run {shelf.visits} times")
    found |= {"state": await whole.get(), "field": shelf.field, "scheduled call": shelf.scheduled}
    found["item"] = await depot.item()
    found["argument"] = type(value).FromString(await depot.as_bytes(value))
    if has_streams:
        [found["stream"]] = [item async for item in depot.each({"all": [value]})]
    async with caller.events(depot) as events:
        _, found["event"] = await anext(events)
    [found["run's result"]] = await caller.get_run(depot.carry, "ended").result()
    await depot.send("last", value)
    carried = await caller.get_run(depot.carry, "open").result()
    return found | dict(zip(["run's argument", "step", "call in a step", "signal"], carried, strict=True))


async def _serve(actors: tuple[Any, Any], settings: str) -> None:
    async with OrbitNode(port=0, bind="127.0.0.1", actors=actors, **json.loads(settings)) as node:
        print(node.url, flush=True)
        await asyncio.to_thread(sys.stdin.read)


async def _call(actors: tuple[Any, Any], value: Any, url: str, verb: str, key: str) -> None:
    found = {}
    async with OrbitClient(url, request_timeout=120) as client, asyncio.timeout(120):
        if verb == "store":
            await store(client, actors, key, value)
            await client.actor(actors[1], key).parse(bytes(value))  # so that an unfinished upgrade saves them, too
        else:
            found = await fetch(client, actors, key, value)
    if wrong := [place for place, other in found.items() if (other.path, other.label) != (value.path, value.label)]:
        raise RuntimeError(f"known fields differ in {wrong}")
    print(json.dumps(sorted(place for place, other in found.items() if bytes(other) != bytes(value))))


if __name__ == "__main__":
    sys.path.insert(0, ".")
    parcel_class = schema("none", "older").Parcel
    if sys.argv[1] == "serve":
        asyncio.run(_serve(depot_of(parcel_class), sys.argv[2]))
    else:
        size = 20_000 if "large" in sys.argv[3] else 6
        asyncio.run(_call(depot_of(parcel_class), parcel_class.FromString(newer_parcel("none", size)), *sys.argv[1:]))
