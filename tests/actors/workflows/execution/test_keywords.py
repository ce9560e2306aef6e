"""`step` and `launch` pass on the keyword arguments that are not their own."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from functools import partial, wraps

import pytest

from orbit_lite import BlockingClient, InvocationFailed, OrbitClient, OrbitNode, Queue, actor, workflow
from orbit_lite.actors.runs.reading import saved_run
from orbit_lite.actors.values.arguments import parse_arguments
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@dataclass
class Price:
    amount: Decimal


@actor("Post")
class Post:
    @workflow
    async def greet(self, name: str, mark: str = "!", language: str = "en", *, loud: bool = False) -> str:
        return f"{language} {name}{mark}"

    @workflow(queue=Queue("post"))
    async def bill(self, id: str, price: Price, priority: int = 0) -> str:
        return f"{self.context.run_id} {id} {price.amount} {priority}"

    @workflow
    async def anything(self, **options) -> None:
        pass


async def render(name="", *, function="f", language="en"):
    return f"{name} {function} {language}"


@virtual_time
async def test_every_kind_of_step_gets_keywords(node):
    node.register(Post)

    async def transfer(account, *, cents, id) -> str:
        return f"{id} {(await account.add(cents)).cents}"

    async def flow(me):
        step = me.context.step
        account = me.context.actor(node.Account, "a")
        return [
            await step("async", render, name="n", function="g", language="de", retries=1),
            await step("thread", lambda *, language: language, language="fr"),
            await step("method", me.note, text="t"),
            (await step("call", account.add, seconds=1, cents=5)).cents,
            await step("transaction", me.context.transact, transfer, account, cents=7, id="x", timeout=9),
            await step("child", me.context.actor(Post, "p").greet, "Ada", language="it"),
            await step("partial", partial(render, language="de", name="p"), language="es"),
        ]

    assert await node.run(flow) == ["n g de", "fr", 1, 105, "x 112", "it Ada!", "p f es"]


@virtual_time
async def test_keywords_identify_a_step_in_any_order_and_as_those_of_a_partial(node):
    node.calls = []

    async def send(*, to, language):
        node.calls.append(to)
        return to

    async def flow(me):
        results = [await me.context.step("send", partial(send, to=to, language="de")) for to in "ab"]
        await me.context.wait("go")
        return results

    run = await node.start(flow)
    await asyncio.sleep(5)

    async def flow(me):
        results = await asyncio.gather(*(me.context.step("send", send, language="de", to=to) for to in "ba"))
        await me.context.wait("go")
        return results

    node.script(flow)
    await node.deploy()
    await node.job.tell("go")
    assert (await run.result(60), node.calls) == (["b", "a"], ["a", "b"])


@virtual_time
async def test_another_keyword_value_after_a_deploy_pauses_the_run(node):
    languages = ["de"]

    async def flow(me):
        await me.context.step("render", render, language=languages[-1])
        await me.context.wait("go")

    run = await node.start(flow)
    await asyncio.sleep(5)
    languages.append("fr")
    await node.deploy()
    await node.job.tell("go")
    await asyncio.sleep(5)
    assert await run.status() == "paused"


@virtual_time
async def test_each_attempt_gets_its_own_copy_of_a_keyword(node):
    seen = []

    async def spoil(*, items):
        seen.append(items.copy())
        items.append(1)
        raise OSError

    with pytest.raises(InvocationFailed):
        await node.run(lambda me: me.context.step("spoil", spoil, items=[], retries=1))
    assert seen == [[], []]


@pytest.mark.parametrize("kind", ["function", "method", "call", "transaction", "child"])
@virtual_time
async def test_a_misspelt_option_fails_before_the_step_begins(node, kind):
    node.register(Post)

    async def flow(me):
        call = {
            "function": [render],
            "method": [me.note, "t"],
            "call": [me.context.actor(node.Account, "a").add, 1],
            "transaction": [me.context.transact, render],
            "child": [me.context.actor(Post, "p").greet, "Ada"],
        }[kind]
        await me.context.step("s", *call, retrys=3, backoff="1h")

    with pytest.raises(InvocationFailed, match=r"step 's': `retrys=` is neither .* did you mean `retries=`\?"):
        await node.run(flow)
    assert (await node.job.notes(), await node.cents("a")) == ([], 100)


@virtual_time
async def test_decorators_and_functions_that_take_any_keyword(node, caplog):
    @wraps(render)
    async def decorated(*args, region="", **keywords):
        return region + await render(*args, **keywords)

    async def create(**fields):
        return fields

    async def flow(me):
        step = me.context.step
        return [
            await step("a", decorated, region="eu", language="de"),
            await step("b", create, colour="red", timout=1),
            await step("c", dict, size=2),
        ]

    assert await node.run(flow) == ["eu f de", {"colour": "red", "timout": 1}, {"size": 2}]
    assert caplog.messages == ["`timout=` is passed on to `create`, which takes any keyword; the option is `timeout=`"]
    with pytest.raises(InvocationFailed, match="did you mean `language=`"):
        await node.run(lambda me: me.context.step("a", decorated, langage="de"))


@virtual_time
async def test_the_name_of_an_option_means_the_option(node):
    async def fetch(timeout=30):
        return timeout

    async def ring(timeout, priority=0):
        return [timeout, priority]

    async def flow(me):
        step = me.context.step
        return [
            await step("a", fetch, timeout=5),
            await step("b", ring, 1, timeout=5),
            await step("c", partial(ring, timeout=2, priority=3), timeout=5),
        ]

    assert await node.run(flow) == [30, [1, 0], [2, 3]]
    with pytest.raises(InvocationFailed, match=r"functools.partial\(ring, timeout=…\)"):
        await node.run(lambda me: me.context.step("a", ring, timeout=5))
    with pytest.raises(InvocationFailed, match=r"functools.partial\(ring, priority=…\)"):
        await node.run(lambda me: me.context.step("a", ring, 1, priority=5))


async def test_every_caller_launches_with_keywords():
    price = Price(Decimal("1.50"))

    def launch_blocking(url):
        with BlockingClient([url]) as client:
            post = client.actor(Post, "p")
            runs = [
                client.launch(post.greet, name="Ada", language="de"),
                client.launch(partial(post.bill, id="i"), price=price, id="b"),
            ]
            return [run.result() for run in runs]

    async with OrbitNode(port=0, actors=[Post]) as node, OrbitClient([node.url]) as client:
        for caller in (node, client):
            run = await caller.launch(caller.actor(Post, "p").greet, name="Ada", language="de")
            assert await run.result() == "de Ada!"
        assert await asyncio.to_thread(launch_blocking, node.url) == ["de Ada!", "b i 1.50 0"]


@virtual_time
async def test_a_run_saves_its_keywords_by_position_as_earlier_releases_read_them():
    async with MemoryNode(actors=[Post]) as node:
        run = await node.launch(node.actor(Post, "p").greet, language="de", name="Ada")
        saved = await saved_run(node.records, run.actor, run.id)
        assert parse_arguments(saved.arguments) == ["Ada", "!", "de"]


@virtual_time
async def test_launch_refuses_keywords_that_it_would_lose_or_misread():
    async with MemoryNode(actors=[Post]) as node:
        post = node.actor(Post, "p")
        price = Price(Decimal(1))
        for call, problem in [
            (partial(node.launch, post.greet, "Ada", queue_ky="a"), "did you mean `queue_key=`"),
            (partial(node.launch, post.greet, "Ada", name="Bo"), "multiple values for argument 'name'"),
            (partial(node.launch, post.greet, language="de"), "missing a required argument: 'name'"),
            (partial(node.launch, post.bill, id="i", price=price), r"partial\(bill, id=…\)"),
            (partial(node.launch, post.bill, "i", price=price, priority=1), r"partial\(bill, priority=…\)"),
        ]:
            with pytest.raises(TypeError, match=problem):
                await call()
        assert [run async for run in node.runs(Post.greet)] == []
        run = await node.launch(partial(post.bill, id="i", priority=2), price=price, id="r", priority=1)
        assert await run.result() == "r i 1 2"
