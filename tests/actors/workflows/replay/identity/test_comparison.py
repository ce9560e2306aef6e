"""The rule for steps whose objects hold other data in a replay: without a deploy, after one, and after an upgrade."""

import asyncio
import itertools
import random
import time
from dataclasses import dataclass, field, replace
from functools import partial, wraps
from pathlib import PurePosixPath
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import actor, workflow
from orbit_lite.actors.runs.rows import StepRow
from orbit_lite.actors.workflows.replay.identity.earlier import values_digest
from orbit_lite.testing import MemoryNode, virtual_time
from tests.actors.workflows.scripted import Node, findings_for
from tests.helpers.findings import findings_of

pytestmark = pytest.mark.real_loop

HOUR = 3_600


@dataclass
class Parcel:
    item: object
    extra: object = None

    async def send(self, world):
        return await world.send(self.item)


@dataclass
class Tracked(Parcel):
    id: object = field(default_factory=uuid4)


class World:
    """An outside service. It is opaque to the engine, and so are the settings that tests put into it."""

    def __init__(self, **settings):
        self.sent = []
        vars(self).update(settings)

    async def send(self, item, *_):
        self.sent.append(item)
        return item

    async def count(self, *_):
        return await self.send(len(self.sent))


def decorated(function):
    @wraps(function)
    async def wrapper():
        return await function()

    return wrapper


#: Each returns the function and the arguments of a step that sends an item, without the item as a plain argument.
WAYS = {
    "record": lambda world, item: (Parcel.send, Parcel(item), world),
    "generated id": lambda world, item: (Parcel.send, Tracked(item), world),
    "given id": lambda world, item: (lambda parcel: world.send(parcel.id), Tracked(0, id=item)),
    "method": lambda world, item: (Parcel(item).send, world),
    "keyword": lambda world, item: (partial(Parcel.send, self=Parcel(item), world=world),),
    "nested": lambda world, item: (lambda box: box["a"][0].send(world), {"a": [Parcel(item)]}),
    "range": lambda world, item: (lambda rows: world.send(rows.stop), range(item)),
    "path": lambda world, item: (lambda path: world.send(int(path.name)), PurePosixPath(str(item))),
    "closure": lambda world, item: (lambda: world.send(item),),
    "default": lambda world, item: (lambda bound=item: world.send(bound),),
    "decorated": lambda world, item: (decorated(lambda: world.send(item)),),
    "partial": lambda world, item: (lambda function: function(), partial(world.send, item)),
}


def loop_over_items(world, way="record"):
    async def flow(me):
        for item in world.items:
            await me.context.step("send", *WAYS[way](world, item))
            await me.context.sleep(HOUR)

    return flow


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


# ---------------------------------------------------------------- without a deploy


@dataclass
class Client:
    """It changes with each use, and comes back to earlier states."""

    world: World
    turn: bool = False

    async def poll(self):
        self.turn = not self.turn
        return await self.world.count()


@pytest.mark.slow
@given(
    st.sampled_from(["id", "seconds", "choice", "host", "client"]),
    st.lists(st.sampled_from(["step", "step", "gather", "sleep", "sleep"]), min_size=2, max_size=12),
    st.integers(0, 1000),
)
def test_without_a_deploy_every_step_runs_once_and_keeps_its_outcome(source, program, seed):
    world = World(host=0)
    client = Client(world)
    chance = random.Random(seed)

    def work():
        values = {"id": uuid4(), "seconds": int(time.time()), "choice": chance.choice("ab"), "host": world.host}
        return (client.poll,) if source == "client" else (world.count, Parcel(values[source]))

    async def flow(me):
        results = []
        for statement in program:
            if statement == "sleep":
                await me.context.sleep(HOUR)
            elif statement == "step":
                results.append(await me.context.step("work", *work()))
            else:
                results += sorted(await asyncio.gather(*(me.context.step("work", *work()) for _ in range(3))))
        return results

    async def scene():
        run = await node.start(flow)
        await asyncio.sleep(HOUR / 2)
        for world.host in (1, 0, 2):
            await node.restart()
            await asyncio.sleep(HOUR)
        return await run.result("1d")

    node = Node()
    assert node.play(scene()) == world.sent


@virtual_time
async def test_one_warning_names_a_step_whose_data_change(node, caplog):
    async def flow(me):
        for _ in range(4):
            await me.context.step("steady", world.count, Parcel(me.context.uuid(), me.context.now()), World())
            await me.context.step("file it", world.count, Parcel(uuid4()))
            await me.context.sleep(HOUR)

    world = World()
    run = await node.start(flow)
    await asyncio.sleep(1.5 * HOUR)
    await node.restart()
    await run.result("1d")
    [warning] = warnings_in(caplog)
    assert all(word in warning for word in ("'file it'", "uuid()", "now()"))


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("shift", [1, -1])
@virtual_time
async def test_data_that_shift_between_saved_steps_prove_no_other_order(node, at_once, shift):
    async def report(me, day):
        return await me.context.step("report", world.count, day)

    async def flow(me):
        reports = (report(me, Parcel(world.today + offset)) for offset in range(3))
        results = await asyncio.gather(*reports) if at_once else [await one for one in reports]
        await me.context.sleep(HOUR)
        return results

    world = World(today=10)
    run = await node.start(flow)
    await asyncio.sleep(60)
    world.today += shift
    assert await run.result("1d") == [0, 1, 2]


@pytest.mark.slow
@given(st.permutations(range(4)), st.integers(0, 3), st.sampled_from(sorted(WAYS)), st.booleans())
def test_a_loop_in_another_order_repeats_and_loses_no_effect(order, hours, way, is_deployed):
    async def scene():
        run = await node.start(loop_over_items(world, way))
        await asyncio.sleep((hours + 0.5) * HOUR)
        world.items = order
        await (node.deploy() if is_deployed else node.restart())
        await asyncio.sleep(10 * HOUR)
        return await run.status()

    node = Node()
    world = World(items=range(4))
    status = node.play(scene())
    assert len(set(world.sent)) == len(world.sent)
    assert status == "paused" or (status, len(world.sent)) == ("completed", 4)


@virtual_time
async def test_resume_does_not_accept_another_order(node):
    world = World(items=[1, 2])
    run = await node.start(loop_over_items(world))
    await asyncio.sleep(60)
    world.items = [2, 1]
    for _ in range(2):
        await asyncio.sleep(2 * HOUR)
        assert "another order" in (await run.status()).problem
        await run.resume()
    await asyncio.sleep(60)
    world.items = [1, 2]
    await run.resume()
    await run.result("1d")
    assert world.sent == [1, 2]


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize(("release", "cls"), [("now", Parcel), ("now", Tracked), ("0.3.0", Parcel)])
@pytest.mark.parametrize("order", [*itertools.permutations("abc")])
@virtual_time
async def test_saved_steps_find_their_outcomes_in_any_order(node, monkeypatch, at_once, *, release, cls, order):
    def as_released(row):
        if row.kind == "step":
            row = replace(row, data="", program="", values=values_digest([Parcel("abc"[row.count - 1])], {}, ()))
        return write(row)

    async def flow(me):
        steps = (me.context.step("send", Parcel.send, cls(item), world) for item in world.items)
        results = await asyncio.gather(*steps) if at_once else [await step for step in steps]
        await me.context.sleep(HOUR)
        return results

    write = StepRow.to_bytes
    if release != "now":
        monkeypatch.setattr(StepRow, "to_bytes", as_released)
    world = World(items="abc")
    run = await node.start(flow)
    await asyncio.sleep(60)
    world.items = "xyz"
    [finding] = await findings_for(node)
    assert ("release 0.3.0" in finding) == (release == "0.3.0")
    world.items = order
    assert (await run.result("1d"), world.sent) == ([*order], [*"abc"])


def test_the_digest_of_an_earlier_release_is_the_one_that_it_has_saved():
    args = [1, Parcel("a", {"b": [PurePosixPath("c"), {2, 3}]}), object(), ["d"]]
    assert values_digest(args, {"e": Parcel(1.5)}, ()) == "2f951e5ef806"


# ---------------------------------------------------------------- after a deploy


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("saved", [1, 2])
@virtual_time
async def test_other_data_in_a_repeated_step_pause_the_run_until_it_is_resumed(node, way, saved):
    world = World(items=[1, 2, 3])
    run = await node.start(loop_over_items(world, way))
    await asyncio.sleep((saved - 0.5) * HOUR)
    assert await findings_for(node) == []

    world.items = [11, 12, 13]
    [finding] = await findings_for(node)
    await node.deploy()
    await run.resume()  # it is not paused yet, so this accepts nothing
    await asyncio.sleep(5 * HOUR)
    status = await run.status()
    assert (status, world.sent) == ("paused", [1, 2][:saved])
    assert "`resume` accepts" in status.problem
    assert status.problem in finding

    await node.restart()
    await run.resume()
    await run.result("1d")
    assert world.sent == [1, 2][:saved] + [11, 12, 13][saved:]


@pytest.mark.parametrize("changes_again", [False, True])
@virtual_time
async def test_accepted_data_count_as_saved_in_the_next_deploy(node, changes_again):
    world = World(items=range(20))
    run = await node.start(loop_over_items(world))
    await asyncio.sleep(11.5 * HOUR)
    world.items = range(100, 120)
    await node.deploy()
    for status in ("paused", "waiting"):
        await run.resume()
        await asyncio.sleep(1)
        assert await run.status() == status
    world.items = range(200, 220) if changes_again else world.items
    assert bool(await findings_for(node)) == changes_again
    await node.deploy()
    await asyncio.sleep(20 * HOUR)
    assert await run.status() == ("paused" if changes_again else "completed")


@virtual_time
async def test_resume_accepts_nothing_for_code_that_was_deployed_after_the_pause(node):
    world = World(items=[1, 2, 3])
    run = await node.start(loop_over_items(world))
    await asyncio.sleep(1.5 * HOUR)
    for world.items, status in (([11, 12, 13], "paused"), ([21, 22, 23], "paused"), ([1, 2, 3], "completed")):
        await node.deploy()
        await run.resume()
        await asyncio.sleep(5 * HOUR)
        assert await run.status() == status
    assert world.sent == [1, 2, 3]


@pytest.mark.parametrize("change", ["name used once", "opaque", "random", "generated"])
@virtual_time
async def test_other_data_that_tell_no_steps_apart_do_not_pause_after_a_deploy(node, change):
    async def flow(me):
        for number in range(3):
            name = f"send {number}" if change == "name used once" else "send"
            objects = {"opaque": World(key=world.key), "random": Parcel(uuid4()), "generated": Tracked(number)}
            data = objects.get(change, Parcel(world.key))
            await me.context.step(name, world.count, data)
            await me.context.sleep(HOUR)

    world = World(key="old")
    run = await node.start(flow)
    await asyncio.sleep(1.5 * HOUR)
    world.key = "new"
    assert await findings_for(node) == []
    await node.deploy()
    await run.result("1d")
    assert world.sent == [0, 1, 2]


@pytest.mark.parametrize("hours", [0, 5], ids=["waiting", "paused"])
@virtual_time
async def test_a_cancelled_run_cleans_up_despite_other_data(node, hours):
    async def flow(me):
        try:
            await loop_over_items(world)(me)
        finally:
            await me.context.step("release", world.send, "release")

    world = World(items=[1, 2, 3])
    run = await node.start(flow)
    await asyncio.sleep(1.5 * HOUR)
    world.items = [11, 12, 13]
    await node.deploy()
    await asyncio.sleep(hours * HOUR)
    await run.cancel()
    await asyncio.sleep(60)
    assert (await run.status(), world.sent) == ("cancelled", [1, 2, "release"])


@pytest.mark.parametrize("way", ["record", "generated id"])
@virtual_time
async def test_an_added_step_does_not_run_before_a_pause_for_other_data(node, way):
    async def flow(me):
        if world.items[0] > 10:
            await me.context.step("audit", world.send, "audit")
        await loop_over_items(world, way)(me)

    world = World(items=[1, 2, 3])
    run = await node.start(flow)
    await asyncio.sleep(1.5 * HOUR)
    world.items = [11, 12, 13]
    await node.deploy()
    await asyncio.sleep(5 * HOUR)
    assert (await run.status(), world.sent) == ("paused", [1, 2])
    await run.resume()
    await run.result("1d")
    assert world.sent == [1, 2, "audit", 13]


@virtual_time
async def test_a_check_warns_if_it_cannot_see_whether_a_name_will_repeat(node):
    async def flow(me):
        await me.context.step("send", world.count, Parcel(world.key))
        return 1 + await me.context.wait("number")

    world = World(key="old")
    await node.start(flow)
    await asyncio.sleep(60)
    world.key = "new"
    [finding] = await findings_for(node)
    assert finding.startswith("it pauses if it repeats a step")


@dataclass
class FakeGateway:
    charges: list = field(default_factory=list)


async def charge(gateway):
    gateway.charges.append(5)


@virtual_time
async def test_an_attribute_of_the_actor_is_opaque_also_if_it_is_a_dataclass(caplog):
    @actor("Till")
    class Till:
        def __init__(self, gateway):
            self.gateway = gateway

        @workflow
        async def flow(self):
            for _ in range(3):
                await self.context.step("charge", charge, self.gateway)
                await self.context.sleep(HOUR)

    gateway = FakeGateway()
    async with MemoryNode() as node:
        node.register(Till, gateway=gateway)
        run = await node.launch(node.actor(Till).flow)
        await asyncio.sleep(1.5 * HOUR)
        assert await findings_of(node, [Till]) == []
        await node.restart(actors=[Till])
        await run.result("1d")
    assert (gateway.charges, warnings_in(caplog)) == ([5, 5, 5], [])
