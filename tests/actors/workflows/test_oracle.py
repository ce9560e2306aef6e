"""Drawn workflows do on the engine what they do on plain asyncio, and nothing wrong after an edit."""

import asyncio
import itertools
from collections import defaultdict
from contextvars import ContextVar
from dataclasses import dataclass, field, make_dataclass, replace
from zlib import crc32

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from orbit_lite import WorkflowCancelled, step_key
from orbit_lite.testing.clock import run
from tests.actors.workflows.replays import replaying
from tests.actors.workflows.scripted import Job, Node, findings_for

pytestmark = [pytest.mark.real_loop, pytest.mark.slow]

END = 3_000
label_of_step = ContextVar("label")


@dataclass(frozen=True)
class Code:
    """A statement. way: how a step learns its label. number: tells it from all others."""

    kind: str
    parts: tuple = ()
    name: str = "a"
    way: str = "text"
    number: int = 0


@dataclass
class Parcel:
    label: str


@dataclass
class Tracked(Parcel):
    id: int = field(default_factory=itertools.count().__next__)


Insured = make_dataclass("Parcel", ["label", ("cents", int, 0)])


class Box:
    def __init__(self, label):
        self.label = label


WAYS = ["text", "record", "object", "random field", "new field", "uuid"]


def numbered(code, numbers):
    return replace(code, number=next(numbers), parts=tuple(numbered(part, numbers) for part in code.parts))


def programs(*ways):
    kinds = ["step"] * 5 + ["sleep", "asyncio.sleep", "signal", "fail", "shield", "child"]
    leaves = st.builds(Code, st.sampled_from(kinds), name=st.sampled_from("ab"), way=st.sampled_from(ways))
    blocks = ["loop", "if", "gather", "group", "race", "timeout", "wait_for", "finally", "except", "task", "sequence"]

    def block(kinds, parts, least):
        return st.builds(Code, st.sampled_from(kinds), st.lists(parts, min_size=least, max_size=3).map(tuple))

    inner = block(blocks, leaves, 1)
    outer = block(["sequence"], leaves | inner | block(blocks, leaves | inner, 2), 2)
    return outer.map(lambda code: numbered(code, itertools.count()))


def seconds(label):
    return 0.2 + crc32(str(label).encode()) % 9_001 / 1_000


class World:
    """An outside service that knows idempotency keys. begun, ended: the times of its effects, by label."""

    def __init__(self, names_opaque_steps=False):
        self.names_opaque_steps = names_opaque_steps  # as a workflow must, to survive an edit
        self.time = asyncio.get_running_loop().time
        self.begun, self.ended, self.keys, self.faults = {}, {}, {}, []
        self.deployed, self.uuids = END, {}

    async def effect(self, label, key, slept):
        if label in self.ended or self.keys.setdefault(key, label) != label or self.keys.setdefault(label, key) != key:
            self.faults.append(f"{label} is repeated, or has a wrong key")
        before, duration = slept
        if self.ended.get(before, END) < self.deployed and self.time() < self.ended[before] + duration - 0.01:
            self.faults.append(f"a timer before {label} is early")
        await asyncio.sleep(self.begun.setdefault(label, self.time()) + seconds(label) - self.time())
        self.ended[label] = self.time()
        if label.startswith("fail"):
            raise KeyError(label)
        return label


class Interpreter:
    """Runs a program as a workflow. seen: what its code has got, by label."""

    slept = ContextVar("the last step, and the sleep since", default=("", 0))

    def __init__(self, world, context=None):
        self.world, self.context, self.seen = world, context, {}
        if context is not None:
            self.step, self.sleep, self.wait = context.step, context.sleep, context.wait

    async def effect(self, given=None, uuid=None):
        label = getattr(given, "label", given) or label_of_step.get()
        if uuid is not None:
            self.world.uuids[label][1] = uuid.label
        return await self.world.effect(label, step_key() if self.context else label, self.slept.get())

    def child(self, name, label):
        return self.context.step(name, self.context.actor(Job, "child").flow, "child", label)

    def shield(self, work):
        return asyncio.shield(work)

    async def main(self, code, where=""):
        try:
            await self.do(code, where)
        except (KeyError, ExceptionGroup) as error:
            self.seen["error"] = type(error).__name__
        return dict(self.seen)

    async def one_step(self, code, label):
        label_of_step.set(label)
        is_new = self.world.deployed < END
        holders = {"record": Parcel, "object": Box, "random field": Tracked, "new field": Insured if is_new else Parcel}
        work = [] if code.way == "variable" else [holders.get(code.way, str)(label)]
        if code.way == "uuid" and self.context:
            work = [label, Box(self.context.uuid())]
            self.world.uuids.setdefault(label, [None, None])[0] = work[1].label
        name = label if self.world.names_opaque_steps and code.way == "object" else code.name
        self.seen[label] = await self.step(name, self.effect, *work)
        self.slept.set((label, 0))

    async def each(self, parts, where):
        for part in parts:
            await self.do(part, where)

    async def do(self, code, where):
        label, parts = f"{code.kind} {code.number}{where}", code.parts
        match code.kind:
            case "step" | "fail":
                await self.one_step(code, label)
            case "shield":
                await self.shield(self.one_step(code, label))
            case "sleep" | "asyncio.sleep":
                await (self.sleep if code.kind == "sleep" else asyncio.sleep)(seconds(code.number))
                self.slept.set((self.slept.get()[0], seconds(code.number)))
            case "signal":
                self.seen[label] = await self.wait(f"signal {code.number}", timeout=seconds(label))
            case "child":
                self.seen[label] = await self.child(code.name, f"/{label}")
            case "sequence":
                await self.each(parts, where)
            case "loop":
                for number in range(2):
                    await self.each(parts, f"{where}/{number}")
            case "if":
                is_early = await self.wait(f"signal {code.number}", timeout=seconds(label))
                await self.each(parts[:1] if is_early else parts[1:], where)
            case "gather":
                await asyncio.gather(*(self.do(part, where) for part in parts))
            case "group":
                async with asyncio.TaskGroup() as group:
                    for part in parts:
                        group.create_task(self.do(part, where))
            case "race":
                tasks = {asyncio.create_task(self.do(part, where)): part.number for part in parts}
                done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                self.seen[label] = sorted(tasks[task] for task in done)
                for task in pending:
                    task.cancel()
            case "task":
                self.task = asyncio.create_task(self.each(parts, where))
                await self.sleep(seconds(label))
            case "finally":
                try:
                    await self.each(parts, where)
                finally:
                    await self.one_step(code, label)
            case _:
                caught = KeyError if code.kind == "except" else TimeoutError
                try:
                    async with asyncio.timeout({"timeout": 2 * seconds(label), "month": 3e6}.get(code.kind)):
                        await asyncio.wait_for(self.each(parts, where), {"wait_for": 2 * seconds(label)}.get(code.kind))
                except caught as error:
                    self.seen[label] = repr(error)


CHILD = Code("finally", (Code("step"), Code("sleep", number=-1)))


class Plain(Interpreter):
    """Runs a program on asyncio alone. spared: children and shielded steps."""

    sleep = staticmethod(asyncio.sleep)

    def __init__(self, world):
        super().__init__(world)
        self.signals, self.spared = defaultdict(asyncio.Queue), set()

    def step(self, _, function, *args):
        return function(*args)

    async def wait(self, name, timeout):
        try:
            async with asyncio.timeout(timeout):
                return await self.signals[name].get()
        except TimeoutError:
            return None

    def shield(self, work):
        self.spared.add(task := asyncio.create_task(work))
        return asyncio.shield(task)

    async def child(self, _, label):
        self.spared.add(task := asyncio.create_task(Plain(self.world).main(CHILD, label)))
        try:
            return await asyncio.shield(task)
        finally:
            task.cancel()


def statements(code):
    yield code
    for part in code.parts:
        yield from statements(part)


async def send_signals(code, send):
    names = [f"signal {one.number}" for one in statements(code) if one.kind in ("signal", "if")]
    for name in names:
        await asyncio.sleep(1.7 * seconds(f"send {name}"))
        await send(name)


async def on_asyncio(code, cancel_at):
    plain, loop, times = Plain(World()), asyncio.get_running_loop(), []
    call_at = loop.call_at
    loop.call_at = lambda when, *rest, **named: times.append(when) or call_at(when, *rest, **named)
    sender = asyncio.create_task(send_signals(code, lambda name: plain.signals[name].put(name)))
    main = asyncio.create_task(plain.main(code))
    loop.call_later(cancel_at, main.cancel)
    await asyncio.wait([main])
    for task in asyncio.all_tasks() - plain.spared - {asyncio.current_task(), sender}:
        if not task.cancelling():
            task.cancel()
    await asyncio.sleep(END)
    assume(all(later - earlier > 0.02 for earlier, later in itertools.pairwise(sorted(times))))  # else either may win
    return "cancelled" if main.cancelled() else main.result(), plain.world


def deploy(node, world, code):
    node.system.registry._workflows.programs["Job"] = f"{crc32(repr(code).encode()):08x}"
    node.scripts["main"] = lambda me: Interpreter(world, me.context).main(code)
    node.scripts["child"] = lambda me, label: Interpreter(world, me.context).main(CHILD, label)


async def start(node, code, **options):
    deploy(node, world := World(**options), code)
    started = await node.launch(node.job.flow, "main")
    world.sender = asyncio.create_task(send_signals(code, lambda name: node.job.tell(name, name)))
    return started, world


async def on_engine(node, code, cancel_at):
    started, world = await start(node, code)
    await asyncio.sleep(cancel_at)
    await started.cancel()
    await asyncio.sleep(END)
    assert (status := await started.status()) in ("completed", "cancelled"), status.problem
    try:
        return await started.result(), world
    except WorkflowCancelled:
        return "cancelled", world


@given(programs(*WAYS, "variable"), st.sampled_from([END, END, 3.1, 8.3, 17.9]))
def test_a_workflow_does_what_it_does_on_plain_asyncio(code, cancel_at):
    expected, plain = run(on_asyncio(code, cancel_at))
    for replays in (True, False):
        with replaying(replays):
            result, world = (node := Node()).play(on_engine(node, code, cancel_at))
        assert (result, world.faults) == (expected, [])
        assert world.ended == pytest.approx(plain.ended, abs=0.1)


def edited(code, number, edit):
    parts = [edited(part, number, edit) for part in code.parts]
    for place in [place for place, part in enumerate(parts) if part.number == number]:
        if isinstance(edit, Code):
            parts.insert(place, edit)
        elif edit == "move":
            parts.insert(place - 1 if place else len(parts), parts.pop(place))
        else:
            parts[place] = Code("sequence") if edit == "remove" else Code(edit, (parts[place],), number=99)
    return replace(code, parts=tuple(parts))


EDITS = ["remove", "move", "month", "gather", Code("step", name="new", number=99)]
EDITS += [Code("step", way="record", number=99), Code("sleep", number=99), Code("asyncio.sleep", number=99)]


@given(programs(*WAYS), st.integers(0, 30), st.sampled_from(EDITS), st.integers(1, 9), st.booleans())
def test_an_edit_does_no_harm_or_pauses_the_run_until_it_is_rolled_back(code, place, edit, tenths, replays):
    leaves = [one.number for one in statements(code) if not one.parts]
    # Only a name that repeats is guarded against other data.
    first_uses = Code("gather", (Code("step", name="a", number=97), Code("step", name="b", number=98)), number=96)
    code = replace(code, parts=(first_uses, *code.parts))
    expected, plain = run(on_asyncio(code, END))
    new = edited(code, leaves[place % len(leaves)], edit)

    async def scene():
        started, world = await start(node, code, names_opaque_steps=True)
        await asyncio.sleep(max(plain.ended.values(), default=5) * tenths / 10 + 0.0005)
        # The time may move during the check.
        stopped = [runs for runs in node.system._workflows.load()._active() if runs.executions.discard(started.id)]
        deploy(node, world, new)
        world.deployed, effects = world.time(), set(world.begun)
        is_reported = bool(await findings_for(node))
        for runs in stopped:
            runs.executions.begin(started.id)
        await started.resume()
        await asyncio.sleep(0.001)
        assert (await started.status() == "paused") == is_reported
        if not is_reported:
            await asyncio.sleep(END)
        if await started.status() == "paused":
            assert not is_reported or set(world.begun) == effects
            deploy(node, world, code)
            await started.resume()
            await asyncio.sleep(END)
        assert (status := await started.status()) == "completed", status.problem
        seen = await started.result()
        assert all(used in (None, replayed) for label, (replayed, used) in world.uuids.items() if label in seen)
        assert seen == expected or not is_reported
        assert all(got == label for label, got in seen.items() if label.startswith(("step", "shield", "finally")))
        assert (world.faults, [label for label in seen if label.startswith("month")]) == ([], [])

    with replaying(replays):
        (node := Node()).play(scene())
