"""A frozendict is a mapping like any other, and a replay tells steps apart by the values that new Pythons have."""

import asyncio
import builtins
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, TypedDict

import pytest

from orbit_lite import ActorContext, DurableDict, actor, workflow
from orbit_lite.actors.transactions.fingerprints import Fingerprints
from orbit_lite.actors.workflows import describing
from orbit_lite.codec.well_known import Struct
from orbit_lite.errors import CommitRefused, IdempotencyKeyReused
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.loopback import connected_to

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="this Python has no frozendict")
frozendict = getattr(builtins, "frozendict", dict)


class Row(TypedDict):
    price: Decimal


@dataclass
class Shelf:
    prices: Mapping[str, int] = frozendict() if sys.version_info >= (3, 15) else field(default_factory=dict)
    lists: frozendict[str, list[int]] = field(default_factory=frozendict)
    anything: Any = None
    row: Row | None = None


@actor("Till")
class Till:
    state: Shelf
    context: ActorContext
    rows: DurableDict[str, Mapping[str, int]]

    async def plain(self, value):
        return frozendict(value)

    async def mapping(self, value: Mapping[str, int]) -> Mapping[str, int]:
        return frozendict(value)

    async def nested(self, value: list[dict[str, int]] | None) -> list[dict[str, int]]:
        return [*map(frozendict, value)]

    async def typed(self, value: Row) -> Row:
        return frozendict(value)

    async def keep(self, is_frozen: bool) -> None:
        kind = frozendict if is_frozen else dict
        self.state = Shelf(kind(tea=1), frozendict(tea=[]), kind(tea=2), kind(price=Decimal(3)))
        self.rows["a"] = kind(tea=4)

    async def append(self) -> None:
        self.state.lists["tea"].append(1)

    async def show(self) -> str:
        return repr((self.state, await self.rows["a"]))

    @workflow
    async def wait(self) -> str:
        value = await self.context.wait("go", type=dict[str, Decimal])
        lists = frozendict(tea=[])
        result = await self.context.step("change", change, lists)
        return repr((value, lists, result))

    async def go(self) -> None:
        self.context.signal("go", frozendict(tea=Decimal(1)))


async def change(lists):
    lists["tea"].append(1)
    return frozendict(tea=float("inf"))


@virtual_time
async def test_it_is_an_argument_and_a_result():
    async with MemoryNode(actors=[Till]) as node:
        till, prices = node.actor(Till, "a"), frozendict(tea=450)
        assert [await till.plain(prices), await till.mapping(prices), *await till.nested([prices])] == [prices] * 3
        assert await till.typed(frozendict(price=Decimal(1))) == {"price": Decimal(1)}
        assert await node.actor("Till", "a").invoke("mapping", prices) == prices


@pytest.mark.parametrize("kind", [frozendict, dict])
@virtual_time
async def test_a_state_and_a_collection_keep_its_class_and_the_changes_inside_it(kind):
    async with MemoryNode(actors=[Till]) as node:
        till = node.actor(Till, "a")
        await till.keep(kind is frozendict)
        await till.append()
        await node.restart()
        shelf = Shelf(kind(tea=1), frozendict(tea=[1]), kind(tea=2), {"price": Decimal(3)})
        assert await till.show() == repr((shelf, kind(tea=4)))


def test_a_frozen_state_refuses_changes_inside_it():
    from orbit_lite.actors.turns.frozen import freeze, thaw

    frozen = freeze(frozendict(tea=[]))
    with pytest.raises(CommitRefused):
        frozen["tea"].append(1)
    thaw(frozen)["tea"].append(1)


@virtual_time
async def test_it_is_a_signal_and_a_steps_result_and_a_step_gets_a_copy():
    async with MemoryNode(actors=[Till]) as node:
        till = node.actor(Till, "a")
        run = await node.launch(till.wait)
        await till.go()
        assert await run.result() == repr(({"tea": Decimal(1)}, frozendict(tea=[]), {"tea": float("inf")}))


async def total(first, second):
    return first["tea"] - second["tea"]


@virtual_time
async def test_a_transactions_id_is_not_reused_with_other_frozendicts():
    one, two = frozendict(tea=1), frozendict(tea=2)
    async with MemoryNode(actors=[Till]) as node:
        assert [await node.transact(total, one, two, id="total") for _ in range(2)] == [-1, -1]
        with pytest.raises(IdempotencyKeyReused):
            await node.transact(total, two, one, id="total")


def test_a_repeat_with_a_frozendict_fits_the_result_that_the_last_release_has_saved():
    saved = Fingerprints("total", total, [object()]).text.partition("\n")[2]
    Fingerprints("total", total, [frozendict(tea=1)]).check(f"1{saved}")
    with pytest.raises(IdempotencyKeyReused):
        Fingerprints("total", total, [{"tea": 1}]).check(f"1{saved}")


def template(name):
    from string.templatelib import Interpolation, Template

    return Template("Dear ", Interpolation(name))


@dataclass
class Letter:
    to: object


SHAPES = {
    "frozendict": lambda name: frozendict(to=name),
    "frozendict in a record": lambda name: Letter(frozendict(to=name)),
    "record in a frozendict": lambda name: frozendict(letter=Letter(name)),
    "template": template,
    "sentinel": lambda name: builtins.sentinel(name),  # noqa: PLW0108
}


ROWS, SENT = [], []


async def send(row) -> None:
    SENT.append(row)


@actor("Campaign")
class Campaign:
    context: ActorContext

    @workflow
    async def run(self) -> None:
        for row in ROWS:
            await self.context.step("send", send, row)
            await self.context.sleep("1h")


@pytest.fixture
def world():
    ROWS.clear()
    SENT.clear()
    return ROWS, SENT


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
@virtual_time
async def test_a_replay_does_not_confuse_steps_that_differ_only_in_such_a_value(shape, world):
    rows, sent = world
    rows += map(shape, ["ann", "bob", "eve"])
    async with MemoryNode(actors=[Campaign]) as node:
        run = await node.launch(node.actor(Campaign, "spring").run)
        await asyncio.sleep(1800)
        rows.reverse()
        await node.restart()
        await asyncio.sleep(86_400)
        assert await run.status() == "paused" or sorted(map(repr, sent)) == sorted(map(repr, rows))


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
@virtual_time
async def test_a_run_goes_on_whose_steps_were_saved_without_looking_into_such_a_value(shape, world, monkeypatch):
    rows, sent = world
    rows += map(shape, ["ann", "bob", "eve"])
    digests = describing._digests
    async with MemoryNode(actors=[Campaign]) as node:
        with monkeypatch.context() as patch:
            patch.setattr(describing, "_digests", lambda *args, **_: digests(*args, with_new_types=False))
            run = await node.launch(node.actor(Campaign, "spring").run)
            await asyncio.sleep(5400)
        await node.restart()
        await run.result()
        assert list(map(repr, sent)) == list(map(repr, rows))


def test_a_message_takes_it_as_a_map_and_as_json():
    value = frozendict(tea=frozendict(price=1.0))
    message = Struct.from_dict(value)
    assert message == Struct.from_dict({"tea": {"price": 1.0}})
    again = Struct(fields=frozendict(message.fields))
    assert (bytes(again), again.to_dict(), again) == (bytes(message), value, message)


async def test_it_is_the_metadata_of_a_channel_and_of_a_call():
    from orbit_lite.rpc import Server, current_call
    from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckRequest, HealthCheckResponse, HealthStub

    seen = []

    class Health(HealthBase):
        async def check(self, request):
            seen.extend(current_call().metadata[name] for name in ("tenant", "user"))
            return HealthCheckResponse()

    async with connected_to(Server([Health()]), metadata=frozendict(tenant="a")) as channel:
        await HealthStub(channel).check(HealthCheckRequest(), metadata=frozendict(user="b"))
    assert seen == ["a", "b"]
