"""A failed attempt keeps its traceback: in the log when it happens, and in `workflows show` later."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, workflow
from orbit_lite.actors.runs.failures import MAX_FAILURES
from orbit_lite.actors.runs.layout import FAILURES, STEPS
from orbit_lite.actors.runs.reading import latest_rows
from orbit_lite.model import AddressableReference
from orbit_lite.model.rows import ScanRows
from orbit_lite.node.admin.data import runs
from orbit_lite.testing import virtual_time
from tests.cli.data.asking import asker

LINE = "return 1 // (len(card) - 16)"
CARD = "4111" * 4
#: How many attempts of `charge_at_last` are still to fail.
failures_left = [0]


def charge_on_thread() -> int:
    card = CARD
    return 1 // (len(card) - 16)


async def charge() -> int:
    return charge_on_thread()


async def charge_at_last() -> int:
    failures_left[0] -= 1
    return 1 if failures_left[0] < 0 else charge_on_thread()


async def charge_with_cause() -> int:
    try:
        return charge_on_thread()
    except ZeroDivisionError as error:
        raise LookupError("no such card") from error


async def hang() -> None:
    await asyncio.Event().wait()


class Declined(Exception):
    pass


@dataclass
class Nothing:
    pass


@actor("Till", errors=[Declined])
class Till:
    state: Nothing
    context: ActorContext

    async def charge(self) -> int:
        return charge_on_thread()

    async def decline(self) -> None:
        try:
            charge_on_thread()
        except ZeroDivisionError as error:
            raise Declined from error

    async def ask(self, key: str) -> int:
        return await self.context.actor(Till, key).charge()

    @workflow
    async def pay(self, kind: str, key: str = "other", retries: int = 0) -> None:
        other = self.context.actor(Till, key)

        async def transfer() -> int:
            return await other.charge()

        work = {
            "async": [charge],
            "thread": [charge_on_thread],
            "chained": [charge_with_cause],
            "at last": [charge_at_last],
            "method": [self.charge],
            "call": [other.charge],
            "registered": [other.decline],
            "call of a call": [self.context.actor(Till, f"before {key}").ask, key],
            "transaction": [self.context.transact, transfer],
        }
        await self.context.step("charge", *work[kind], retries=retries, backoff=0)

    @workflow
    async def count(self, is_registered: bool) -> None:
        if is_registered:
            raise Declined
        charge_on_thread()

    @workflow
    async def wait(self) -> None:
        await self.context.step("hang", hang, timeout=0.01)

    @workflow
    async def forward(self) -> None:
        await self.context.step("child", self.context.actor(Till, "child").pay, "at last")


async def finished(node: OrbitNode, method: str, *arguments: object) -> None:
    run = await node.launch(getattr(node.actor(Till, "t"), method), *arguments, id="r")
    await asyncio.gather(run.result(), return_exceptions=True)


async def shown(orbit: Any, node: OrbitNode) -> dict[str, Any]:
    return (await asker(orbit, node)("workflows", "show", "Till", "t", "r", "--json")).document


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [logging.Formatter().format(record) for record in caplog.records if record.levelno == logging.WARNING]


@pytest.mark.parametrize(
    "kind", ["async", "thread", "chained", "method", "call", "registered", "call of a call", "transaction"]
)
async def test_each_kind_of_step_keeps_the_line_that_has_raised_and_no_local_value(orbit, caplog, kind):
    async with OrbitNode(port=0, actors=[Till]) as node:
        await finished(node, "pay", kind)
        run = await shown(orbit, node)
    [attempt] = run["steps"][0]["failed_attempts"]
    assert LINE in attempt["traceback"]
    assert 'await self.context.step("charge"' in run["traceback"]
    assert any("attempt 1 of the step 'charge'" in line and LINE in line for line in warnings_in(caplog))
    assert CARD not in str(run) + caplog.text


@pytest.mark.parametrize(("is_registered", "line"), [(False, LINE), (True, "raise Declined")])
async def test_the_workflows_own_code_keeps_its_traceback_over_a_restart(orbit, caplog, tmp_path, is_registered, line):
    async with OrbitNode(port=0, node_id="one", data_dir=tmp_path, actors=[Till]) as node:
        await finished(node, "count", is_registered)
    assert caplog.text.count(f"    {line}\n") == 1
    async with OrbitNode(port=0, node_id="one", data_dir=tmp_path, actors=[Till]) as node:
        assert line in (await asker(orbit, node)("workflows", "show", "Till", "t", "r")).out


async def test_a_step_that_is_late_shows_where_it_has_waited(orbit):
    async with OrbitNode(port=0, actors=[Till]) as node:
        await finished(node, "wait")
        [attempt] = (await shown(orbit, node))["steps"][0]["failed_attempts"]
    assert "await asyncio.Event().wait()" in attempt["traceback"]
    assert "did not end in 0.01 s" in attempt["problem"]


async def test_a_step_that_succeeds_at_last_keeps_its_first_and_its_latest_failures(orbit):
    failures_left[0] = 25
    async with OrbitNode(port=0, actors=[Till]) as node:
        await finished(node, "pay", "at last", "", 30)
        run = await shown(orbit, node)
        text = (await asker(orbit, node)("workflows", "show", "Till", "t", "r")).out
    [step] = run["steps"]
    attempts = step["failed_attempts"]
    assert (run["status"], run["traceback"], step["attempts"]) == ("completed", None, 26)
    assert [attempt["number"] for attempt in attempts] == [1, *range(27 - MAX_FAILURES, 26)]
    times = [time for attempt in attempts for time in (attempt["began_ms"], attempt["ended_ms"])]
    times = [step["began_ms"], *times, step["attempt_began_ms"], step["changed_ms"]]
    assert times == sorted(times)
    assert "charge has failed in attempts 1, 17, 18" in text
    assert text.count(LINE) == 1


async def test_a_retried_run_keeps_the_failures_of_its_steps_and_drops_its_own(orbit):
    failures_left[0] = 2
    async with OrbitNode(port=0, actors=[Till]) as node:
        await finished(node, "pay", "at last")
        handle = node.get_run(node.actor(Till, "t").pay, "r")
        await handle.retry()
        with pytest.raises(InvocationFailed):
            await handle.result()
        await handle.retry()
        await handle.result()
        run = await shown(orbit, node)
    assert run["traceback"] is None
    assert [attempt["number"] for attempt in run["steps"][0]["failed_attempts"]] == [1, 1]


async def test_a_parent_and_its_child_name_each_other(orbit):
    failures_left[0] = 1
    async with OrbitNode(port=0, actors=[Till]) as node:
        await finished(node, "forward")
        child = (await shown(orbit, node))["steps"][0]["child"]
        answer = await asker(orbit, node)("workflows", "show", "Till", "child", child["id"], "--json")
    assert "child" in child["address"]
    assert answer.document["parent"]["id"] == "r"
    assert LINE in answer.document["steps"][0]["failed_attempts"][0]["traceback"]


@actor("Stubborn")
class Stubborn:
    context: ActorContext

    @workflow
    async def insist(self) -> None:
        await asyncio.gather(*(self.context.step(name, charge) for name in "abc"), return_exceptions=True)


async def test_steps_with_many_tracebacks_come_in_several_answers(orbit, monkeypatch):
    monkeypatch.setattr(runs, "_MAX_TRACEBACK_BYTES", 1)
    async with OrbitNode(port=0, actors=[Stubborn]) as node:
        await (await node.launch(node.actor(Stubborn, "s").insist, id="r")).result()
        run = (await asker(orbit, node)("workflows", "show", "Stubborn", "s", "r", "--json")).document
    assert [(step["name"], len(step["failed_attempts"])) for step in run["steps"]] == [("a", 1), ("b", 1), ("c", 1)]


@pytest.mark.parametrize("kind", ["call", "registered", "call of a call", "transaction"])
@virtual_time
async def test_the_traceback_of_an_actor_on_another_node_reaches_the_step(orbit_cluster, caplog, kind):
    orbit_cluster.register(Till)
    for key in "abcdef":
        with pytest.raises(InvocationFailed if kind != "registered" else Declined) as raised:
            await orbit_cluster.actor(Till, "t").pay(kind, key)
        assert LINE not in repr(vars(raised.value))
    attempts = [line for line in warnings_in(caplog) if "attempt 1 of" in line]
    assert [LINE in line for line in attempts] == [True] * 6
    assert any("on another node" in line for line in attempts)


@pytest.mark.slow
async def test_the_traceback_from_another_shard_is_saved_for_operators_and_not_for_the_workflow(orbit):
    async with OrbitNode(port=0, actors=[Till], shards=2, shard_carrier="thread") as node:
        tracebacks = []
        for key in "abcdef":
            run = await node.launch(node.actor(Till, "t").pay, "call", key, id=key)
            await asyncio.gather(run.result(), return_exceptions=True)
            answer = await asker(orbit, node)("workflows", "show", "Till", "t", key, "--json")
            tracebacks.append(answer.document["steps"][0]["failed_attempts"][0]["traceback"])
        records = node._wiring.records
        till = AddressableReference.of("Till", "t")
        rows = await latest_rows(records, till, partial(ScanRows, space=STEPS))
    assert all(LINE in traceback for traceback in tracebacks)
    assert any("on another node" in traceback for traceback in tracebacks)
    assert not any(b"another node" in row for _, row in rows.rows)


@actor("Shelf")
class Shelf:
    state: Nothing
    context: ActorContext

    @workflow
    async def restock(self, rounds: int) -> None:
        await asyncio.gather(self.context.step("charge", charge), return_exceptions=True)
        if rounds:
            self.context.start_over(rounds - 1)


async def test_a_run_that_starts_over_keeps_only_the_failures_of_its_last_round():
    async with OrbitNode(port=0, actors=[Shelf]) as node:
        await node.actor(Shelf, "s").restock(3)
        shelf = AddressableReference.of("Shelf", "s")
        page = await latest_rows(node._wiring.records, shelf, partial(ScanRows, space=FAILURES))
    assert len(page.rows) == 1
