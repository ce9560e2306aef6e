"""What follows a late cancellation does not depend on how an `except` clause is spelt."""

import asyncio
import contextlib
from textwrap import indent
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from orbit_lite.actors.workflows.execution.ledger import Ledger
from orbit_lite.testing.clock import run
from tests.actors.workflows.flows import cancel, fail
from tests.actors.workflows.replays import replaying
from tests.actors.workflows.scripted import Account, Node, ScriptedCluster

pytestmark = pytest.mark.real_loop

ANY_END = (Exception, asyncio.CancelledError)
NAMES = {
    "asyncio": asyncio,
    "contextlib": contextlib,
    "ANY_END": ANY_END,
    "Anything": BaseException,
    "errors": SimpleNamespace(any_end=ANY_END, CancelledError=KeyError),
}
#: All of them catch a KeyError, and all but the last three a cancellation.
CLAUSES = [
    "except",
    "except BaseException",
    "except (Exception, asyncio.CancelledError) as error",
    "except ANY_END",
    "except Anything",
    "except errors.any_end",
    "except tuple(ANY_END)",
    "except* ANY_END",
    "except KeyError",
    "except* KeyError",
    "except errors.CancelledError",
]
CAUSES = ["cancel", "method", "timeout", "wait_for", "group", "race", "signal"]


def compiled(body):
    scope = dict(NAMES)
    exec(f"async def work(reserve, do):\n{indent(body, ' ')}\n await do('ship')", scope)  # noqa: S102
    return scope["work"]


def handling(clause, ending):
    """Return a function that cleans up if `reserve` fails, and also if it returns nothing."""
    return compiled(f"""
try:
    if not await reserve():
        raise KeyError
{clause}:
    await do("refund")
    await asyncio.sleep(100)
    await do("apologize")
    {ending}
finally:
    await do("close")""")


async def interrupt(work, cause, step, signal):
    """Await work, and cancel it after a second unless the cause comes from outside."""
    match cause:
        case "timeout":
            async with asyncio.timeout(1):
                await work
        case "wait_for":
            await asyncio.wait_for(work, 1)
        case "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(step("fail", fail))
                group.create_task(work)
        case "race" | "signal":
            loser = asyncio.create_task(work)
            await (step("win", asyncio.sleep, 1) if cause == "race" else signal())
            loser.cancel()
            await loser
        case _:
            await work


async def on_asyncio(work, cause):
    async def do(name):
        await asyncio.sleep(1)
        effects.append(name)

    def step(_, function, *args):
        return function(*args)

    effects = []
    task = asyncio.create_task(interrupt(work(lambda: fail(5), do), cause, step, lambda: asyncio.sleep(1)))
    await asyncio.sleep(1)
    if cause in ("cancel", "method"):
        task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    return effects


async def start(node, work, cause, reserve, in_transaction=False):
    async def flow(me):
        step = me.context.step
        method = [me.context.transact, me.call] if in_transaction else [me.call]
        coroutine = work(lambda: step("reserve", *method, "reserve"), lambda name: step(name, me.note, name))
        await interrupt(coroutine, cause, step, lambda: me.context.wait("stop"))

    node.scripts["reserve"] = reserve
    started = await node.start(flow, id="run")
    await asyncio.sleep(1)
    match cause:
        case "cancel":
            await started.cancel()
        case "method":
            await node.call(cancel)
        case "signal":
            await node.job.tell("stop")
    return started


async def effects_of(node, started):
    await asyncio.sleep(500)
    status = await started.status()
    assert status in ("completed", "failed", "cancelled"), status.problem
    return await node.job.notes()


def on_engine(*arguments):
    async def play():
        return await effects_of(node, await start(node, *arguments))

    node = Node()
    return node.play(play())


async def fails(_):
    await fail(5)


async def returns_nothing(_):
    await asyncio.sleep(5)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["method", "transaction", "replays"])
@pytest.mark.parametrize("cause", CAUSES)
def test_a_step_that_fails_raises_the_cancellation_as_on_plain_asyncio(cause, how):
    clauses = [*CLAUSES, "except asyncio.CancelledError"]
    programs = {(clause, ending): handling(clause, ending) for clause in clauses for ending in ("raise", "pass")}
    for caught in ("*ANY_END", "BaseException", "KeyError"):
        programs[caught] = compiled(f"with contextlib.suppress({caught}):\n await reserve()")
    for spelling, work in programs.items():
        expected = run(on_asyncio(work, cause))
        with replaying(how == "replays"):
            assert on_engine(work, cause, fails, how == "transaction") == expected, spelling


@pytest.mark.parametrize(("ending", "expected"), [("raise", ["refund", "apologize", "close"]), ("pass", ["close"])])
@pytest.mark.parametrize("cause", CAUSES)
@pytest.mark.slow
def test_after_a_step_that_returns_a_handler_is_cleanup_if_it_raises(cause, ending, expected):
    for clause in CLAUSES:
        assert on_engine(handling(clause, ending), cause, returns_nothing) == expected, clause


@pytest.mark.pypy
@pytest.mark.parametrize("reserve", [fails, returns_nothing])
@pytest.mark.parametrize("cause", CAUSES)
def test_a_retry_loop_does_not_delay_it(cause, reserve):
    async def work(reserve, do):
        for attempt in range(3):
            try:
                if not await reserve():
                    raise KeyError
            except KeyError:
                if attempt == 2:
                    raise
                await asyncio.sleep(10_000)

    assert on_engine(work, cause, reserve) == []


@pytest.mark.parametrize("replays", [False, True])
def test_a_method_that_loses_a_race_against_an_outside_step_returns(replays):
    async def reserve(me):
        await asyncio.sleep(5)
        await me.note("reserve")
        return "seat"

    async def work(reserve, do):
        seat = None
        try:
            seat = await reserve()
            await do("ship")
        finally:
            await do(f"release {seat}")

    with replaying(replays):
        assert on_engine(work, "race", reserve) == ["reserve", "release seat"]


def test_a_step_that_has_changed_another_actor_raises_its_own_failure():
    async def reserve(me):
        await me.context.actor(Account, "a").add(1)
        await fail(5)

    assert on_engine(handling("except KeyError", "raise"), "cancel", reserve) == ["refund", "apologize", "close"]


def test_a_shielded_step_runs_once_and_keeps_its_failure():
    async def reserve(_):
        attempts.append("reserve")
        await fail(5)

    async def work(reserve, do):
        task = asyncio.ensure_future(reserve())
        try:
            await asyncio.shield(task)
        finally:
            await asyncio.wait([task])
            await do(type(task.exception()).__name__)

    attempts = []
    assert on_engine(work, "cancel", reserve) == ["KeyError"]
    assert attempts == ["reserve"]


@pytest.mark.slow
def test_a_step_that_fails_when_it_is_repeated_after_a_crash_raises_the_cancellation():
    async def reserve(_):
        attempts.append("reserve")
        await fail(5)

    async def play():
        started = await start(cluster, handling("except ANY_END", "return"), "cancel", reserve)
        cluster.restart("n1")
        return await effects_of(cluster, started)

    attempts = []
    cluster = ScriptedCluster(nodes=1)
    assert cluster.play(play()) == ["refund", "apologize", "close"]
    assert attempts == ["reserve"] * 2


@pytest.mark.parametrize(
    ("clause", "ending", "expected"),
    [
        ("except BaseException", "pass", ["refund", "apologize", "close"]),
        ("except", "pass", ["refund", "apologize", "close"]),
        ("except ANY_END", "raise", ["close"]),
    ],
)
@pytest.mark.parametrize("cause", ["cancel", "timeout"])
def test_a_cancellation_that_release_0_3_has_saved_replays_as_it_ran(cause, clause, ending, expected):
    def date_as_released(ledger, request, row, came):
        date(ledger, request, row, came)
        row.by_structure = False

    date = Ledger.date
    with patch.object(Ledger, "date", date_as_released), replaying(True):
        assert on_engine(handling(clause, ending), cause, returns_nothing) == expected
