"""The commit of a step's transaction also saves what the code does next, and nothing relies on one that fails."""

import asyncio
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import InvocationFailed, Unique, UniqueViolation, actor
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.errors import CommitRefused, StateUnknown
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


@pytest.fixture(params=["call", "transaction"])
def place(request):
    return request.param


def step(me, place, method, *args, **options):
    function = [method] if place == "call" else [me.context.transact, method]
    return me.context.step("step", *function, *args, **options)


@pytest.fixture
def disturb(monkeypatch):
    """Make the commit of the nth transaction take ten seconds, and end in the given way."""

    def arrange(nth, end):
        async def slowly(journal, changes):
            await asyncio.sleep(10)
            if end in ("saved", "saved unheard"):
                await usual(journal, changes)
            if end != "saved":
                raise CommitRefused("a node has failed") if end == "refused" else StateUnknown("no answer")

        def commit(journal, changes):
            nonlocal nth
            nth -= bool(changes.transaction)
            return (slowly if changes.transaction and nth == 0 else usual)(journal, changes)

        usual = Journal.commit
        monkeypatch.setattr(Journal, "commit", commit)

    return arrange


@pytest.mark.parametrize("nth", [1, 2], ids=["first", "last"])
@pytest.mark.parametrize("end", ["saved", "saved unheard", "refused", "lost"])
@virtual_time
async def test_only_a_saved_result_has_effects(node, place, disturb, nth, end):
    async def draw(me):
        drawn.append(await me.note("draw"))
        me.state.notes[-1] = str(len(drawn))
        return str(len(drawn))

    async def flow(me):
        call = me.context.actor(node.Job, "2").call
        first = await step(me, place, call, "draw", timeout=5)
        await me.context.step("send", sent.append, first)
        return [first, await step(me, place, call, "draw", timeout=5)]

    drawn, sent = [], []
    node.script(draw)
    await node.actor(node.Job, "2").notes()  # an active actor answers at once, so the run is awake during the commit
    disturb(nth, end)
    result = await (await node.start(flow)).result(20)
    assert result == await node.actor(node.Job, "2").notes()
    assert sent == result[:1]
    assert len(drawn) == (2 if end.startswith("saved") else 3)


@virtual_time
async def test_a_refused_step_runs_again_with_the_variables_that_it_had(node, disturb):
    async def flow(me):
        async def pay():
            payees.append(payee)
            await me.context.actor(node.Account, payee).add(1)

        for payee in "ab":  # noqa: B007
            await step(me, "transaction", pay)

    payees = []
    disturb(1, "refused")
    await (await node.start(flow)).result(20)
    assert payees == ["a", "a", "b"]
    assert [await node.cents(name) for name in "ab"] == [101, 101]


@virtual_time
async def test_a_cancel_during_the_commit_begins_nothing_but_the_cleanup(node, place, disturb):
    async def flow(me):
        try:
            await step(me, place, me.context.actor(node.Account, "a").add, 1)
        finally:
            await me.context.step("clean", done.append, "clean")
        await me.context.step("more", done.append, "more")

    done = []
    disturb(1, "saved")
    run = await node.start(flow)
    await asyncio.sleep(1)
    await run.cancel()
    with pytest.raises(InvocationFailed, match="cancelled"):
        await run.result(60)
    assert (done, await node.cents("a")) == (["clean"], 101)


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
@pytest.mark.parametrize("following", ["step", "child"])
@virtual_time
async def test_nothing_begins_after_a_stop_that_overtakes_the_commit(node, place, disturb, stop, following):
    async def more(me):
        await me.context.step("more", done.append, "more")

    async def flow(me):
        await step(me, place, me.context.actor(node.Account, "a").add, 1)
        await (more(me) if following == "step" else me.context.step("child", me.flow, node.script(more)))

    done = []
    disturb(1, "saved")
    run = await node.start(flow)
    await asyncio.sleep(1)
    await getattr(run, stop)()
    await asyncio.sleep(60)
    assert (done, await run.status()) == ([], "cancelled")


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
@pytest.mark.parametrize("end", ["saved", "saved unheard", "refused", "lost"])
@virtual_time
async def test_a_stop_during_the_last_commit_leaves_a_status_that_fits_the_money(node, place, disturb, stop, end):
    async def flow(me):
        await step(me, place, me.context.actor(node.Account, "a").add, 1)

    disturb(1, end)
    run = await node.start(flow)
    await asyncio.sleep(1)
    await getattr(run, stop)()
    early = await run.status()
    await asyncio.sleep(60)
    status = await run.status()
    assert (status, await node.cents("a")) == (("completed", 101) if end.startswith("saved") else ("cancelled", 100))
    assert early in ("running", status)


@dataclass
class Profile:
    email: Annotated[str | None, Unique] = None


@virtual_time
async def test_the_code_waits_for_the_store_to_decide_on_a_unique_key(node, place):
    @actor("User")
    class User:
        state: Profile

        async def register(self) -> None:
            seen.append("register")
            self.state.email = "ada@example.com"

    async def flow(me):
        try:
            await step(me, place, me.context.actor(User, "second").register)
            seen.append("welcome")
        except UniqueViolation:
            seen.append("taken")

    seen = []
    node.register(User)
    await node.actor(User, "first").register()
    await node.run(flow)
    assert seen == ["register", "register", "taken"]


@virtual_time
async def test_a_commit_that_cannot_take_the_next_rows_is_made_without_them(node, place, monkeypatch, caplog):
    def write_rows(ledger):
        usual(ledger)
        if ledger.host.cell.mailbox.holder:
            raise InvocationFailed("too much")

    async def flow(me):
        for _ in range(2):
            await step(me, place, me.context.actor(node.Account, "a").add, 1)

    usual = Ledger.write_rows
    monkeypatch.setattr(Ledger, "write_rows", write_rows)
    await (await node.start(flow)).result(20)
    assert await node.cents("a") == 102
    assert caplog.text.count("its commit cannot take more") == 2
