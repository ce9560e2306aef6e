"""What a workflow's code sees in each replay, and how its tasks end."""

import asyncio
import itertools
import time
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal

import pytest

from orbit_lite import InvocationFailed, WorkflowCancelled, actor, workflow
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy, pytest.mark.quick]


def shop(fee, day):
    @actor("Shop")
    class Shop:
        @workflow
        async def order(self, cents: int, fee: Decimal = fee, items: list[int] = [], *, day: date = day) -> str:  # noqa: B006
            items.append(cents)
            await self.context.sleep("1h")
            return f"{fee!r} {items} {day.year}"

    return Shop


@virtual_time
async def test_a_run_keeps_the_defaults_with_which_it_began():
    async with MemoryNode(actors=[old := shop(Decimal(1), date(2030, 1, 1))]) as node:
        run = await node.launch(node.actor(old).order, 5)
        await node.restart(actors=[shop(Decimal(2), date(2040, 1, 1))])
        assert await run.result() == "Decimal('1') [5] 2030"
        assert await node.actor(old).order(6) == "Decimal('2') [6] 2040"


@dataclass
class Ticket:
    number: int = field(default_factory=itertools.count().__next__)


@virtual_time
async def test_a_run_keeps_the_default_of_a_field_that_its_caller_has_left_out():
    @actor("Desk")
    class Desk:
        @workflow
        async def serve(self, ticket: Ticket) -> None:
            seen.append(ticket.number)
            await self.context.sleep("1h")

    seen = []
    async with MemoryNode(actors=[Desk]) as node:
        await node.actor("Desk", "1").invoke("serve", {}, timeout="2h")
    assert seen == [seen[0]] * 2


async def errors_seen(node, *work):
    """Return the exception of a step, from the first run and from a replay."""
    seen = []

    async def flow(me):
        try:
            await me.context.step("fails", *work)
        except Exception as error:  # noqa: BLE001
            seen.append(error)
        await me.context.sleep("1h")

    await node.run(flow)
    assert len(seen) == 2
    return seen


async def throw(error):
    raise error


@virtual_time
async def test_an_exception_keeps_its_cause_its_members_and_a_long_text(node):
    async def fail():
        raise ExceptionGroup("shops", [KeyError("a"), ValueError("x" * 9000)]) from OSError(5, "no route")

    for error in await errors_seen(node, fail):
        assert (error.message, error.__cause__.errno) == ("shops", 5)
        assert [(type(one), *one.args) for one in error.exceptions] == [(KeyError, "a"), (ValueError, "x" * 9000)]


class Session:
    def __init__(self):
        self.port, self.password = 80, "secret"


class Refused(Exception):
    def __init__(self, session):
        self.session = session

    def __str__(self):
        return f"{len(self.session.password)} letters are too few"


@virtual_time
async def test_an_attribute_of_an_exception_is_kept_or_its_use_names_it(node):
    for error in await errors_seen(node, throw, Refused(Session())):
        assert (isinstance(error, Refused), str(error), error.session.port) == (True, "6 letters are too few", 80)
        for use in (str, bool, "{}".format, lambda one: one == "x", lambda one: getattr(one, "password", None)):
            with pytest.raises(TypeError, match=r"`Refused\.session.* was not saved"):
                use(error.session)


@pytest.mark.parametrize("library", ["httpx2", "requests"])
@virtual_time
async def test_an_http_error_keeps_its_status_code(node, library):
    http = pytest.importorskip(library)
    response = http.Response() if library == "requests" else http.Response(200, request=http.Request("GET", "/pay"))
    response.status_code = 402
    with pytest.raises(http.HTTPError) as real:
        response.raise_for_status()
    for error in await errors_seen(node, throw, real.value):
        assert (type(error), str(error), error.response.status_code) == (real.type, str(real.value), 402)


@virtual_time
async def test_the_log_of_a_failed_run_shows_where_its_step_has_raised(node, caplog):
    with pytest.raises(InvocationFailed):
        await node.run(lambda me: me.context.step("fails", throw, KeyError("a")))
    assert "in throw" in caplog.text


@virtual_time
async def test_the_sets_of_wait_are_in_the_order_of_creation(node):
    async def flow(me):
        ways = [asyncio.gather, asyncio.create_task, asyncio.shield] * 6
        futures = [way(me.context.sleep(20 - number)) for number, way in enumerate(ways)]
        done, _ = await asyncio.wait(futures)
        return [futures.index(one) for one in (done.pop(), *done)]

    assert await node.run(flow) == list(range(18))


@virtual_time
async def test_the_time_moves_in_any_method():
    @actor("Watch")
    class Watch:
        async def read(self) -> list[float]:
            return [self.context.now().timestamp(), time.time(), time.time_ns() / 1e9]

    async with MemoryNode(actors=[Watch]) as node:
        began = time.time()
        await asyncio.sleep(7200)
        assert await node.actor(Watch).read() == pytest.approx([began + 7200] * 3, abs=0.1)


tenant = ContextVar("tenant", default="public")


@virtual_time
async def test_context_variables_reach_steps_and_do_not_come_back(node):
    async def look(*_):
        return tenant.set("changed").old_value

    async def flow(me):
        tenant.set("shop")
        works = (look,), (tenant.get,), (me.call, "look"), (me.context.transact, look)
        return [*[await me.context.step("look", *work) for work in works], tenant.get()]

    node.script(look)
    assert await node.run(flow) == ["shop"] * 5


@pytest.mark.parametrize("end", ["return", "failure", "cancellation"])
@virtual_time
async def test_all_tasks_clean_up_and_a_shielded_step_ends(node, end):
    effects = []

    async def effect(name, seconds):
        await asyncio.sleep(seconds)
        effects.append(name)

    async def flow(me):
        async def hold(name, seconds):
            try:
                await me.context.wait("never")
            finally:
                await asyncio.gather(me.context.sleep(seconds))
                await asyncio.wait_for(me.context.step("release", effect, name, seconds), 100)

        async def pages():
            try:
                yield
            finally:
                await me.context.step("close", effect, "generator", 1)

        await anext(pages())
        asyncio.shield(me.context.step("pay", effect, "shielded", 50))
        asyncio.shield(me.context.wait("never"))
        holding = asyncio.gather(hold("car", 2), hold("room", 5))
        await (holding if end == "cancellation" else me.context.sleep(10))
        assert end == "return"

    run = await node.start(flow)
    if end == "cancellation":
        await asyncio.sleep(10)
        await run.cancel()
    with suppress({"return": (), "failure": AssertionError, "cancellation": WorkflowCancelled}[end]):
        await run.result()
    assert effects == ["car", "room", "shielded", "generator"]


@virtual_time
async def test_an_exception_that_nobody_awaits_is_logged_at_once_and_at_the_end(node, caplog):
    async def flow(me):
        tasks = [asyncio.create_task(throw(error)) for error in (KeyError(), ValueError())]
        with suppress(ValueError):
            await tasks[1]
        for _ in range(3):
            await me.context.sleep("1h")

    await node.run(flow)
    logged = [(one.levelname, one.exc_info[0]) for one in caplog.records if one.exc_info]
    assert logged == [("WARNING", KeyError), ("ERROR", KeyError)]


@pytest.mark.skipif(not hasattr(asyncio, "eager_task_factory"), reason="needs Python 3.12")
@virtual_time
async def test_workflows_run_under_the_eager_task_factory(node):
    async def flow(me):
        await me.context.sleep(60)
        return await asyncio.gather(*(me.context.step("note", me.note, text) for text in "ab"))

    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    assert [await node.run(flow) for _ in range(2)] == [[1, 2], [3, 4]]
