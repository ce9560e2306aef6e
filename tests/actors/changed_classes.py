"""Each place where a value is saved, and a deploy that changes its class."""

import asyncio
from dataclasses import dataclass, make_dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_lite import DurableList, OrbitError, actor, workflow
from orbit_lite.actors import state
from orbit_lite.actors.layouts import Layout
from orbit_lite.actors.values.forms import Form
from orbit_lite.testing import MemoryNode
from tests.helpers.findings import findings_of

REFUSED = "refused"
RUNS = ("argument", "step", "taken", "untaken", "child")
#: Each place, with its subject in the findings of a check.
PLACES = {
    "state": "state",
    "item": "collection items",
    "event": "events",
    "later": "scheduled call 'later'",
    "answer": "kept answer of `answer`",
    "outcome": "its outcome",
    "result": "run 'result'",
    **{name: f"run '{name}'" for name in RUNS},
    "untaken": "signal 'untaken'",
}


def release(cls, hint, upgrades, value, seen):
    """Return an actor that saves the value in every place, and one that declares the upgrades of its class."""

    @actor("Owner", upgrades=upgrades)
    class Owner:
        state: cls

    @actor("Shop", events=hint)
    class Shop:
        state: make_dataclass("Holder", [("value", hint | None, None)])
        items: DurableList[hint]

        async def save(self, place: str, _: cls = None) -> None:
            if place == "state":
                self.state.value = value
            elif place == "item":
                self.items.append(value)
            elif place == "event":
                self.context.publish(value)
            elif place == "later":
                self.context.later("later", value, after=60, name="later")
            else:
                self.context.signal(place, value)

        async def read(self, place: str) -> None:
            seen[place] = self.state.value if place == "state" else await self.items.get(0)

        async def later(self, given: hint) -> None:
            seen["later"] = given

        async def answer(self) -> hint:
            return value

        @workflow
        async def result(self) -> hint:
            return value

        @workflow
        async def flow(self, place: str, given: hint | None) -> None:
            if place in ("step", "child"):
                given = await self.context.step("make", self.answer if place == "step" else self.result)
            elif place == "taken":
                given = await self.context.wait(place, type=hint)
            await self.context.sleep(60)
            seen[place] = await self.context.wait(place, type=hint) if place == "untaken" else given

    return Shop, Owner


def returning(value, hint):
    outside = SimpleNamespace(value=value)  # a captured value would count as an argument

    async def function() -> hint:
        return outside.value

    return function


@dataclass
class Change:
    """A value of the old class, and what it means in the new one. before, after: other members of a union."""

    old: Any
    new: Any
    upgrades: tuple = ()
    had: tuple = ()
    before: Any = None
    after: Any = None
    is_lossy: bool = False


async def deploy(change, *, has_stamps=True, is_warning=False, resumes=False):
    """Return what each place holds after the change, and the places in which a check has found a problem."""
    seen, one, other = {}, type(change.old), type(change.new)
    old, owner = release(one, one | (change.before or one), change.had, change.old, seen)
    async with MemoryNode(actors=[old, owner]) as node:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Layout, "is_empty", True)  # with a saved layout, a rename would refuse the whole type
            if not has_stamps:  # as release 0.2.0
                patch.setattr(Form, "stamp", lambda _: "")
                patch.setattr(state, "with_stamp", lambda data, _: data)
            for place in RUNS:
                await node.launch(
                    node.actor(old, place).flow, place, change.old if place == RUNS[0] else None, id=place
                )
            for place in ("state", "item", "event", "later", "taken", "untaken"):
                await node.actor(old, place).save(place)
            await node.launch(node.actor(old, "result").result, id="result")
            await node.actor(old, "answer", idempotency_key="key").answer()
            await node.transact(returning(change.old, one | (change.before or one)), id="id")
            assert "$" not in (await node.outcome("id")).result
            await asyncio.sleep(5)
            await node.restart()

        new, _ = classes = release(other, (change.after or other) | other, change.had + change.upgrades, None, seen)
        subjects = {found.subject for found in await findings_of(node, classes) if found.is_warning == is_warning}
        await node.restart(actors=classes)
        await asyncio.sleep(60)

        for place in RUNS * resumes:
            await node.get_run(node.actor(new, place).flow, place).resume()
            await asyncio.sleep(1)

        async def event():
            async with node.events(node.actor(new, "event")) as events:
                return (await anext(events))[1]

        for place, reading in {
            "state": node.actor(new, "state").read("state"),
            "item": node.actor(new, "item").read("item"),
            "event": event(),
            "outcome": node.transact(returning(None, (change.after or other) | other), id="id"),
            "answer": node.actor(new, "answer", idempotency_key="key").answer(),
            "result": node.get_run(node.actor(new, "result").result, "result").result(),
        }.items():
            try:
                seen.setdefault(place, await reading)
            except OrbitError:
                seen[place] = REFUSED
        for place in RUNS:
            if await node.get_run(node.actor(new, place).flow, place).status() == "paused":
                seen[place] = REFUSED
        seen.setdefault("later", REFUSED)
    return seen, {place for place, subject in PLACES.items() if subject in subjects}


def renaming(old, new):
    return lambda fields: fields.update({new: fields.pop(old, 0) * 100})
