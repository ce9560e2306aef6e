"""Repairs on the admin page, by its buttons and by its commands, and what the page shows of them afterwards."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest

from orbit_lite import ActorContext, DurableList, InvocationFailed, OrbitNode, Queue, actor, workflow
from orbit_lite.cli.main import main
from orbit_lite.model import Identity, Role
from orbit_lite.node.admin.page.actions import as_operator
from orbit_proto.orbit import lite
from tests import needs
from tests.helpers.bank import Balance
from tests.helpers.browser import CHROMIUM
from tests.helpers.waiting import until_status
from tests.node.admin.page.visitor import shell_words

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")]
needs_bash = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")

TOKENS = {"operator": Identity("default", "ann", frozenset({Role.OPERATOR}))}
SECURE = {"new_cluster": True, "secure": True, "authenticate": TOKENS.get}
PAYROLLS = Queue("payrolls", concurrency=1)


@dataclass
class Outside:
    """What the actors reach beyond their node, and the name that a deploy gives a step."""

    is_down: bool = False
    first_step: str = "check"
    letters: list = field(default_factory=list)
    payments: int = 0


OUTSIDE = [Outside()]


async def transfer() -> None:
    if OUTSIDE[0].is_down:
        raise ConnectionError
    OUTSIDE[0].payments += 1


@actor("Invoice")
class Invoice:
    state: Balance
    items: DurableList[int]
    context: ActorContext

    async def add(self, cents: int) -> None:
        self.state.cents += cents
        self.items.append(cents)

    async def plan(self, name: str, days: int = 0) -> None:
        self.context.later("remind", name, after=days * 86_400, name=name)

    async def remind(self, name: str) -> None:
        if OUTSIDE[0].is_down:
            raise InvocationFailed.because("the post is closed")
        OUTSIDE[0].letters.append(name)

    async def approve(self) -> None:
        self.context.signal("approved")

    @workflow
    async def pay(self) -> None:
        await self.context.step(OUTSIDE[0].first_step, str, "fine")
        await self.context.wait("approved")
        await self.context.step("transfer", transfer)

    @workflow(queue=PAYROLLS)
    async def pay_wages(self) -> None:
        await self.context.step("transfer", transfer)


@pytest.fixture(autouse=True)
def outside(monkeypatch):
    monkeypatch.setattr("orbit_lite.model.retries.SCHEDULED_ATTEMPTS", 1)
    OUTSIDE[0] = Outside()
    return OUTSIDE[0]


@pytest.fixture(params=["raft", pytest.param("postgresql", marks=pytest.mark.server)])
def place(request, tmp_path):
    return {"data_dir": tmp_path} if request.param == "raft" else {"state": request.getfixturevalue("database_url")}


def serve(**settings):
    return OrbitNode(port=0, http_port=0, actors=[Invoice], **settings)


async def orbit(node, *words):
    return await asyncio.to_thread(main, [*words, "-e", node.url])


async def paste(visitor, selector, text):
    """Run the command on the page that has this text, as a shell would."""
    await visitor.wait(f"[...document.querySelectorAll({selector!r})].some(code => code.innerText.includes({text!r}))")
    [command] = [command for command in await visitor.texts(selector) if text in command]
    program, *words = await asyncio.to_thread(shell_words, command)
    assert (program, await asyncio.to_thread(main, words)) == ("orbit-lite", 0)


async def open_signed_in(visitor, url):
    await visitor.open(url)
    await visitor.press("#operate summary")
    await visitor.sign_in()
    await visitor.sees("#outcome", "Signed in")


@asynccontextmanager
async def with_parked_calls_and_a_paused_run(outside, **settings):
    """Yield a node and a run. A retry of any of its calls would succeed, and the run would pay if it were resumed."""
    async with serve(**settings) as node:
        await until_status(await node.launch(node.actor(Invoice, "a").pay, id="rent"), "waiting")
    outside.first_step = "verify"
    outside.is_down = True
    async with serve(**settings) as node:
        await node.actor(Invoice, "a").approve()
        run = await node.launch(node.actor(Invoice, "a").pay, id="rent")
        await until_status(run, "paused")
        await node.actor(Invoice, 7).plan("-first 'one'")
        await node.actor(Invoice, "b").plan("second")
        await node.actor(Invoice, "b").plan("third")
        await node.actor(Invoice, "b").plan("next year", 365)
        while sum(call.at is None for _, call in await node._wiring.kept.recorded(9)) < 4:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        outside.first_step = "check"
        outside.is_down = False
        yield node, run


async def wait_for_parked(visitor, count):
    await visitor.wait(f"waiting.innerText.split('the post is closed').length - 1 === {count}")


@needs.signing
async def test_an_operator_retries_one_parked_call_or_all_and_no_paused_run(visitor, outside, tmp_path):
    async with with_parked_calls_and_a_paused_run(outside, data_dir=tmp_path, **SECURE) as (node, run):
        await open_signed_in(visitor, node.http_url)
        await wait_for_parked(visitor, 3)
        assert await visitor.texts("#waiting button") == ["Retry"] * 3
        await visitor.sees("#waiting", "Invoice:b remind (third): waits for an operator")
        await visitor.click("#waiting button")
        await visitor.sees("#waiting-outcome", "You have retried the call -first 'one' of Invoice:7.")
        await wait_for_parked(visitor, 2)
        assert outside.letters == ["-first 'one'"]

        await visitor.click("#actions button:last-child")
        await visitor.sees("#outcome", "Parked calls retried: 2.")
        await wait_for_parked(visitor, 0)
        await visitor.wait("!actions.innerText.includes('Retry parked calls')")
        await visitor.sees("#trouble", "1 run is paused.")
        assert sorted(outside.letters) == ["-first 'one'", "second", "third"]
        assert (await run.status(), outside.payments) == ("paused", 0)


@needs_bash
async def test_where_nobody_can_sign_in_the_pages_commands_do_the_same(visitor, outside, place, capsys):
    async with with_parked_calls_and_a_paused_run(outside, **place) as (node, run):
        assert await orbit(node, "actors", "list", "--parked") == 0
        assert capsys.readouterr().out.split() == ["Invoice:7", "Invoice:b"]
        assert await orbit(node, "actors", "retry", "Invoice", "a", "workflow rent") == 1
        assert "`orbit-lite workflows resume`" in capsys.readouterr().err

        await visitor.open(node.http_url)
        await visitor.press("#operate summary")
        await visitor.sees("#operate", "nobody can sign in")
        assert not await visitor.run("token.checkVisibility()")
        await wait_for_parked(visitor, 3)
        await paste(visitor, "#waiting code", "first")
        await wait_for_parked(visitor, 2)
        assert outside.letters == ["-first 'one'"]

        await paste(visitor, "#commands code", "actors retry")
        assert "parked calls retried: 2" in capsys.readouterr().out
        await wait_for_parked(visitor, 0)
        assert sorted(outside.letters) == ["-first 'one'", "second", "third"]
        assert (await run.status(), outside.payments) == ("paused", 0)

        await visitor.press("#trouble a")
        await visitor.press("#runs a")
        await visitor.sees("#run-title", "is paused.")
        await paste(visitor, "#run-commands code", "workflows resume")
        await run.result()
        assert outside.payments == 1


async def test_a_parked_call_shows_beside_many_paused_runs_which_link_to_their_pages(visitor, outside, place):
    async with serve(**place) as node:
        for number in range(100):
            await until_status(await node.launch(node.actor(Invoice, number).pay, id="rent"), "waiting")
    outside.first_step = "verify"
    outside.is_down = True
    async with serve(**place) as node:
        for number in range(100):
            await node.actor(Invoice, number).approve()
            await until_status(await node.launch(node.actor(Invoice, number).pay, id="rent"), "paused")
        await visitor.open(node.http_url)
        await visitor.sees("#trouble", "100 runs are paused.")
        assert await visitor.texts("#trouble") == ["100 runs are paused."]

        await node.actor(Invoice, "b").plan("second")
        await visitor.sees("#trouble", "100 runs are paused. 1 scheduled call is parked.")
        await visitor.sees("#waiting", "Invoice:b remind (second): waits for an operator")
        await visitor.press("#waiting a")
        await visitor.sees("#run-title", "Invoice.pay is paused.")


@needs_bash
async def test_the_pages_command_moves_the_leadership(visitor, tmp_path):
    async with (
        serve(node_id="a", data_dir=tmp_path / "a") as first,
        serve(node_id="b", data_dir=tmp_path / "b", join=[first.url]),
        serve(node_id="c", data_dir=tmp_path / "c", join=[first.url]),
    ):
        await visitor.open(first.http_url)
        await visitor.press("#operate summary")
        await visitor.wait("commands.children.length === 2")
        target = (await visitor.texts("#commands code"))[-1][-1]
        await paste(visitor, "#commands li:last-child code", "raft transfer")
        await visitor.sees("#summary", f"{target} leads")


@needs_bash
@pytest.mark.parametrize("is_from_run", [True, False], ids=["run", "overview"])
@pytest.mark.parametrize("is_secure", [pytest.param(True, marks=needs.signing), False], ids=["button", "command"])
async def test_a_paused_queue_is_named_and_can_be_resumed(visitor, outside, tmp_path, is_secure, is_from_run):
    async with serve(data_dir=tmp_path, **(SECURE if is_secure else {})) as node:
        with as_operator(TOKENS["operator"], "/orbit.lite.Runs/ChangeQueue"):
            await node._visibility._runs.change_queue(lite.ChangeQueueRequest("payrolls", pause=True))
        run = await node.launch(node.actor(Invoice, "a").pay_wages, id="june")
        await (open_signed_in(visitor, node.http_url) if is_secure else visitor.open(node.http_url))
        await visitor.sees("#waiting", "Queue payrolls is paused: 0 running, 1 queued")
        if is_from_run:
            await visitor.press("#to-runs")
            await visitor.press("#runs a")
            await visitor.sees("#run-facts", "payrolls (paused)")
        assert outside.payments == 0
        if is_secure:
            await visitor.click("#run-actions .resume-queue" if is_from_run else "#waiting button")
            await visitor.sees("#run-outcome" if is_from_run else "#waiting-outcome", "You have resumed the queue.")
        else:
            await paste(visitor, "#run-commands code" if is_from_run else "#waiting code", "queues resume")
        await run.result()
        assert outside.payments == 1
        await visitor.wait("!/payrolls|Resume/.test(main.innerText)")


@needs.signing
async def test_an_open_actor_follows_its_repairs(visitor, outside, tmp_path):
    outside.is_down = True
    async with serve(data_dir=tmp_path, **SECURE) as node:
        invoice = node.actor(Invoice, "a")
        for _ in range(21):
            await invoice.add(1)
        await invoice.plan("second")
        await open_signed_in(visitor, node.http_url)
        await visitor.sees("#actor-type", "Invoice")
        await visitor.press("#actor-filter button")
        await visitor.press("#found li button")
        await visitor.press("#collections summary")
        await visitor.click("#collections button")
        await visitor.wait("collections.querySelectorAll('li').length === 21")
        await visitor.fill("#call-arguments", "half typed")

        await invoice.add(4000)
        await visitor.sees("#actor-state", "4021")
        await visitor.sees("#collections li:nth-child(22)", "4000")
        assert await visitor.run("document.activeElement.value") == "half typed"

        await visitor.sees("#scheduled", "parked")
        outside.is_down = False
        await visitor.click("#scheduled li button")
        await visitor.sees("#scheduled", "It has none.")
        assert outside.letters == ["second"]


async def test_the_count_of_failed_runs_follows_each_failure_and_retry(visitor, outside, place):
    async def counted(text):
        """Wait for a count, for a few updates of the page. That is no time: a busy node sends fewer."""
        first, _ = await node._visibility.look()
        number = first
        while await visitor.texts("#trouble") != [text]:
            number, _ = await node._visibility.look(number)
            assert number - first < 10, text

    async with serve(**place) as node:
        await visitor.open(node.http_url)
        outside.is_down = True
        for name, text in (("may", "1 run has failed."), ("june", "2 runs have failed.")):
            with pytest.raises(InvocationFailed):
                await (await node.launch(node.actor(Invoice, "a").pay_wages, id=name)).result()
            await counted(text)
        outside.is_down = False
        for name, text in (("may", "1 run has failed."), ("june", "")):
            assert await orbit(node, "workflows", "retry", "Invoice", "a", name) == 0
            await counted(text)
