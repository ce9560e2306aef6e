"""Ten times the job is about ten times the work, for each public operation. Collections have a test of their own."""

import asyncio
from dataclasses import dataclass
from typing import Annotated

import pytest
from hypothesis import settings

from orbit_lite import ActorContext, AddressableReference, Indexed, actor, read_only, workflow
from orbit_lite.actors.queries.query import Query
from orbit_lite.actors.subscriptions.subscription import Subscription
from orbit_lite.actors.workflows.handle import WorkflowRun
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.tracing import counted_lines

pytestmark = [pytest.mark.pypy, pytest.mark.same_everywhere]

SIZE = 15 if settings().max_examples < 100 else 90

#: Each runs for a size n: in a program, in a method, or in a workflow. c is the node or the context, and a an actor.
PROGRAMS = {
    "calls": "await each(lambda i: a.add())",
    "first calls": "await each(lambda i: c.actor(Item, i).add())",
    "keys": "for i in range(n): await c.actor(Item, 0, idempotency_key=i).add()",
    "stream": "[i async for i in a.count(n)]",
    "wide transaction": "await c.transact(each, lambda i: c.actor(Item, i).add())",
    "long transaction": "await c.transact(each, lambda i: a.add())",
    "transactions": "await each(lambda i: c.transact(a.add, id=i)); await each(c.outcome)",
    "queries": """await each(lambda i: c.actor(Item, i).add(i + 1)); await c.indexes(Item)
        await each(lambda i: c.find(Item, value=i).count()); await c.find(Item).scan().timeout(9)""",
    "pages": """await each(lambda i: c.actor(Item, i).add(i + 1)); at = None
        for i in range(n): at = (await c.find(Item).order_by('value').limit(1).after(at)).cursor""",
    "watchers": """w = [c.watch(a.plus, i) for i in range(n)]
        for _ in range(2): await each(lambda i: anext(w[i])); await a.add()
        await each(lambda i: w[i].aclose())""",
    "events": """await each(lambda i: a.add()); body = c.events(a).sse()
        [await anext(body) for i in range(n)]; await body.aclose()""",
    "subscribers": "await a.add(); await each(lambda i: anext(c.events(a)))",
    "runs": """await each(lambda i: c.launch(a.nap, 5, id=i)); await each(lambda i: c.get_run(a.nap, i).result())
        [await run.status() async for run in c.runs(Item.nap)]""",
    "stopped runs": """r = await each(lambda i: c.launch(a.nap, 5)); await each(lambda i: r[i].resume())
        await each(lambda i: r[i].cancel() if i % 2 else r[i].terminate())""",
    "retries": """r = await each(lambda i: c.launch(a.fail))
        await each(lambda i: gather(r[i].result(), return_exceptions=True)); await each(lambda i: r[i].retry())""",
    "rounds": "await a.rounds(n)",
}
METHODS = {
    "later": "[c.later('add', after=i / n) for i in range(n)]; await c.recorded()",
    "later at once": "[c.later('add', to=c.actor(Item, i)) for i in range(n)]",
    "cancel": "[c.cancel(name) for name in [c.later('add') for i in range(n)]]; c.deactivate()",
    "publish": "for i in range(n): c.publish(i); c.draft(i)",
    "signal to each": "for i in range(n): await c.launch(a.listen, id=i); c.signal('go', run=i)",
    "signal to all": "[await c.launch(a.listen) for i in range(n)]; c.signal('go')",
}
WORKFLOWS = {
    "steps": "for i in range(n): await c.step('s', same, i); c.now(); c.uuid(); c.patched(str(i))",
    "own steps": "for i in range(n): await c.step('s', a.add)",
    "steps at once": "await each(lambda i: c.step('s', same, i))",
    "calls at once": "await each(lambda i: c.step('s', c.actor(Item, i).add))",
    "sleeps": "for i in range(n): await c.sleep(0.1)",
    "parked sleeps": "for i in range(n): await c.sleep(600)",
    "sleeps at once": "await each(lambda i: c.sleep(1 + i))",
    "children": "await each(lambda i: c.step('s', c.actor(Item, i).nap, 1 + i))",
    "waits": "await c.step('s', a.tell, n); [await c.wait('go') for i in range(n)]",
}
JOBS = PROGRAMS | METHODS | WORKFLOWS


async def same(value: int) -> int:
    return value


async def do(job, c, a, n):
    async def each(work):
        return await asyncio.gather(*map(work, range(n)))

    names = {"c": c, "a": a, "n": n, "each": each, "same": same, "sleep": asyncio.sleep, "Item": Item}
    names["gather"] = asyncio.gather
    exec(f"async def job():\n        {JOBS[job]}", names)  # noqa: S102
    await names["job"]()


@dataclass
class Count:
    value: Annotated[int, Indexed] = 0


@actor("Item")
class Item:
    state: Count

    async def add(self, amount: int = 1) -> None:
        await asyncio.sleep(0)
        self.state.value += amount
        self.context.publish(amount)

    @read_only
    async def plus(self, amount: int) -> int:
        return self.state.value + amount

    async def count(self, n: int):
        for i in range(n):
            yield i

    async def tell(self, n: int) -> None:
        for _ in range(n):
            self.context.signal("go")

    async def method(self, job: str, n: int) -> None:
        await do(job, self.context, self, n)

    @workflow
    async def flow(self, job: str, n: int) -> None:
        await do(job, self.context, self, n)

    @workflow
    async def nap(self, seconds: int) -> None:
        await self.context.sleep(seconds)

    @workflow
    async def listen(self) -> None:
        await self.context.wait("go")

    @workflow
    async def fail(self) -> None:
        await self.context.step("s", self.add, None)

    @workflow
    async def rounds(self, left: int) -> None:
        if await self.context.step("s", same, left):
            self.context.start_over(left - 1)


def test_each_public_operation_has_a_job():
    names = [
        name
        for cls in (ActorContext, WorkflowRun, Query, Subscription)
        for name in dir(cls)
        if name[0] != "_" and callable(getattr(cls, name))
    ]
    unused = [name for name in names if f".{name}" not in "".join(JOBS.values())]
    in_rounds = ["start_over"]
    assert unused == in_rounds, "use each new operation in one of JOBS, so that its cost is checked"


@pytest.mark.slow
@pytest.mark.parametrize("job", JOBS)
async def test_the_work_grows_in_step_with_the_job(job):
    counts = []
    for n in 1, SIZE, 10 * SIZE:  # the first fills caches
        async with MemoryNode(actors=[Item]) as node:
            item = node.actor(Item, "a")
            await item.plus(0)
            with counted_lines(counts):
                if job in PROGRAMS:
                    await do(job, node, item, n)
                else:
                    await (item.method if job in METHODS else item.flow)(job, n)
                await asyncio.sleep(3)
    assert counts[2] < 12 * counts[1]


@virtual_time
async def test_the_names_of_actors_that_have_left_are_forgotten():
    @actor("Guest")
    class Guest:
        async def visit(self) -> None:
            pass

    async with MemoryNode(actors=[Guest]) as node:
        first = AddressableReference.of("Guest", 0)
        assert AddressableReference.of("Guest", 0) is first
        for key in range(1_001):
            await node.actor(Guest, key).visit()
        await asyncio.sleep(3_600)
        assert AddressableReference.of("Guest", 0) is not first
