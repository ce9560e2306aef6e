"""What operators see of runs: the verbs `workflows …`, `doctor`, metrics and spans, against real nodes."""

from __future__ import annotations

import asyncio
import importlib
import os
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import ActorContext, BlockingClient, OrbitNode, RunNotFound, WorkflowCancelled, actor, workflow
from orbit_lite.actors.runs import listing
from orbit_lite.actors.workflows.execution import child_watch
from orbit_lite.model import Role
from orbit_lite.node.admin.data import runs as _runs
from orbit_lite.rpc import PermissionDenied
from orbit_lite.security.permissions import METHODS
from orbit_lite.telemetry import tracing
from orbit_proto.orbit import lite
from tests.cli.data.asking import asker
from tests.helpers.nodes import store_settings
from tests.helpers.waiting import until, until_status

pytestmark = pytest.mark.quick

ODD = "[red]\x1b[2J\nid"
#: Stands for a deployment: the name of the first step.
FIRST_STEP = "FIRST_STEP_OF_PARCELS"


async def weigh(grams: int) -> int:
    if grams < 0 and "SCALES_ARE_MENDED" not in os.environ:
        raise ValueError(ODD)
    return grams


@actor("Parcel")
class Parcel:
    context: ActorContext

    @workflow
    async def send(self, grams: int, rounds: int = 1) -> int:
        for _ in range(rounds):
            await self.context.step(os.environ.get(FIRST_STEP, "weigh"), weigh, grams, retries=1, backoff=0)
        if grams > 100:
            await self.context.wait("signed", timeout="3d")
        return grams

    @workflow
    async def forward(self, key: str, grams: int) -> int:
        return await self.context.step("child", self.context.actor(Parcel, key).send, grams)

    async def sign(self) -> None:
        self.context.signal("signed")


@actor("Parcel2")
class Letter(Parcel):
    pass


def metric(node: OrbitNode, name: str) -> dict[str, float]:
    found = [sample for sample in node.samples() if sample.name == f"orbit_workflow_{name}"]
    return {" ".join(one.labels.values()): getattr(one.value, "count", one.value) for one in found}


@pytest.fixture(
    params=["raft", pytest.param("shards", marks=pytest.mark.slow), pytest.param("postgres", marks=pytest.mark.slow)]
)
def make_node(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    settings = store_settings(request, request.param, tmp_path)
    return partial(OrbitNode, port=0, node_id="one", actors=[Parcel, Letter], **settings)


async def test_an_operator_finds_paused_runs_after_a_restart_and_resumes_or_cancels_them(
    orbit: Any, make_node: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with make_node() as node:
        parcel = node.actor(Parcel, "p")
        runs = [await node.launch(parcel.send, 500, id=id) for id in ("a", "b")]
        await node.actor(Letter, 7).send(1)
        for run in runs:
            await until_status(run, "waiting")
    monkeypatch.setenv(FIRST_STEP, "measure")
    async with make_node() as node:
        parcel = node.actor(Parcel, "p")
        await parcel.sign()
        while '"2 runs are paused"' not in (await asker(orbit, node)("doctor", "--json")).out:
            pass
    monkeypatch.delenv(FIRST_STEP)

    async with make_node() as node:
        ask, parcel = asker(orbit, node), node.actor(Parcel, "p")
        await until(lambda: metric(node, "runs_paused") == {"": 2})
        listed = (await ask("workflows", "list", "--json")).document["runs"]
        assert [(one["key"], one["status"]) for one in listed] == [(7, "completed"), ("p", "paused"), ("p", "paused")]
        assert "weigh" in (await ask("workflows", "list", "--status", "paused")).out
        assert "workflows resume" in (await ask("workflows", "show", "Parcel", "p", "a")).out
        assert (await ask("actors", "--json")).document["total"] == 0

        assert (await ask("workflows", "resume", "Parcel", "p", "a")).status == 0
        assert (await ask("workflows", "cancel", "Parcel", "p", "b", "--json")).document == {"cancelled": "b"}
        assert await node.get_run(parcel.send, "a").result() == 500
        with pytest.raises(WorkflowCancelled):
            await node.get_run(parcel.send, "b").result()
        assert "paused" not in (await ask("doctor")).out
        assert "is completed, so it cannot be cancelled" in (await ask("workflows", "cancel", "Parcel", "p", "a")).err
        refusal = (await ask("workflows", "resume", "Parcel", "q", "c")).err
        assert "has no run 'c'" in refusal
        assert "--cluster-id" not in refusal
    audit = [line.partition(" asks to ")[2] for line in caplog.messages if line.startswith("operator at ")]
    assert audit == ["resume run 'a' of Parcel:p", "cancel run 'b' of Parcel:p"]


async def test_listings_say_where_they_stop_and_go_on_from_there(
    orbit: Any, make_node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_runs, "_PAGE", 2)
    monkeypatch.setattr(listing, "_PAGE", 2)
    monkeypatch.setattr(listing, "_READS", 3)
    grams = {
        (key, id): 500 if key < "c" and id != "2" else 1 for key in "abcdefg" for id in "1234"[: 4 if key < "c" else 1]
    }
    async with make_node() as node:
        ask = asker(orbit, node)
        for (key, id), weight in grams.items():
            run = await node.launch(node.actor(Parcel, key).send, weight, 5 if key == "g" else 1, id=id)
            await until_status(run, "waiting" if weight > 1 else "completed")

        async def listed(*options: object) -> list[tuple[str, str]]:
            found, after = [], []
            while True:
                page = (await ask("workflows", "list", "--json", *options, *after)).document
                found += [(one["key"], one["id"]) for one in page["runs"]]
                if not page["cursor"]:
                    return found
                after = ["--after", page["cursor"]]

        assert await listed() == await listed("--limit", 3, "--type", "Parcel") == list(grams)
        assert await listed("--status", "waiting", "--limit", 5) == [run for run in grams if grams[run] > 1]
        assert await listed("--type", "Parcel", "--key", "b", "--limit", 3) == [("b", id) for id in "1234"]
        assert await listed("--type", "Parcel2") == await listed("--status", "failed") == []
        assert "more may follow" in (await ask("workflows", "list", "--limit", 1)).out
        assert "is no cursor" in (await ask("workflows", "list", "--after", "x")).err

        shown = (await ask("workflows", "show", "Parcel", "g", 1, "--json")).document
        assert [(step["count"], step["result"]) for step in shown["steps"]] == [(count, 1) for count in range(1, 6)]
        assert (shown["arguments"], shown["result"], shown["has_earlier_steps"]) == ([1, 5], 1, False)
        told = (await ask("workflows", "show", "Parcel", "g", 1, "--limit", 3)).out
        assert "earlier steps are left out" in told
        assert "weigh (3)" in told
        assert "weigh (2)" not in told


async def test_a_failed_run_shows_as_text_and_in_metrics_and_one_trace(
    orbit: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sdk = pytest.importorskip("opentelemetry.sdk.trace")
    exporter = importlib.import_module("opentelemetry.sdk.trace.export.in_memory_span_exporter").InMemorySpanExporter()
    provider = sdk.TracerProvider()
    provider.add_span_processor(sdk.export.SimpleSpanProcessor(exporter))
    monkeypatch.setattr(tracing.start(), "tracer", provider.get_tracer("test"))
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Parcel], trace_ratio=1.0) as node:
        await until_status(await node.launch(node.actor(Parcel, ODD).send, -1, id=ODD), "failed")
        for words in (("list",), ("show", "Parcel", ODD, ODD)):
            told = (await asker(orbit, node)("workflows", *words)).out
            assert "Parcel:[red]" in told
            assert "\x1b" not in told
            tables, _, tracebacks = told.partition("\n\nweigh has failed")
            assert "[2J\n" not in tables
        assert tracebacks.count("[2J\n") == tracebacks.count("[2J\n  id") == 3  # a text's further lines are indented
        assert "ValueError: [red]" in told
        assert metric(node, "runs_started_total") == {"Parcel.send": 1}
        assert metric(node, "runs_ended_total") == {"Parcel.send failed": 1}
        assert metric(node, "step_duration_seconds") == {"Parcel.send ValueError": 2}
    spans = [span for span in exporter.get_finished_spans() if span.attributes.get("orbit.run.id") == ODD]
    assert [span.name for span in spans] == ["start Parcel.send", "step weigh", "step weigh", "workflow Parcel.send"]
    assert len({span.context.trace_id for span in spans}) == 1
    assert not any(span.status.is_ok for span in spans[1:])


async def test_only_operators_see_and_change_runs(tmp_path: Path) -> None:
    async with OrbitNode(port=0, data_dir=tmp_path) as node:
        service = node._visibility._runs.part.services[0]
        for method, request in (
            (service.list_runs, lite.ListRunsRequest()),
            (service.get_run, lite.GetRunRequest()),
            (service.repair_run, lite.RepairRunRequest()),
            (service.change_run, lite.ChangeRunRequest()),
        ):
            with pytest.raises(PermissionDenied):  # it is no call from this machine
                await method(request)
    assert [METHODS[f"/orbit.lite.Runs/{name}"] for name in ("ListRuns", "GetRun", "ChangeRun")] == [
        {Role.OPERATOR}
    ] * 3


async def test_the_scheduled_calls_of_runs_say_what_they_do_and_ended_runs_do_not_wait(orbit, make_node):
    async with make_node() as node:
        ask, parcel = asker(orbit, node), node.actor(Parcel, "p")
        await parcel.send(1)
        await until_status(await node.launch(parcel.send, 500), "waiting")
        shown = (await ask("actors", "show", "Parcel", "p")).out
        assert "Parcel:p deletes an ended run" in shown
        assert "Parcel:p wakes a waiting run" in shown
        assert "waiting scheduled calls: 1" in (await ask("top")).out


async def test_an_operator_starts_retries_and_terminates_runs_in_bulk(orbit, make_node, monkeypatch, tmp_path):
    def failed(workflow):
        with BlockingClient(node.url) as client:
            with pytest.raises(RunNotFound):
                client.get_run(client.actor(Parcel, "a").send, "other").status()
            return [(run.actor.key.value, run.status()) for run in client.runs(workflow, status="failed")]

    monkeypatch.setattr(listing, "_PAGE", 2)
    async with make_node() as node:
        ask = partial(asker(orbit, node), "workflows")
        (tmp_path / "keys").write_text("a\nb \r\n \nc\n", "utf-8-sig")
        assert (await ask("start", "Parcel", "send", -1, "--keys", tmp_path / "keys", "--id", "r")).status == 0
        assert (await ask("start", "Parcel2", "d", "send", 500, "--id", "r", "--json")).document["id"] == "r"
        assert "has no workflow 'sign'" in (await ask("start", "Parcel", "a", "sign")).err
        runs = [run async for run in node.runs(Parcel.send)]
        for run in runs:
            await until_status(run, "failed")
        assert await asyncio.to_thread(failed, Parcel.send) == [(key, "failed") for key in "abc"]
        assert await asyncio.to_thread(failed, Letter.send) == []
        assert "3 runs have failed" in (await asker(orbit, node)("doctor")).out

        monkeypatch.setenv("SCALES_ARE_MENDED", "1")
        assert (await ask("retry", "Parcel", "a", "r")).status == 0
        assert (await ask("terminate")).status == 2
        assert "2 runs would be retried" in (await ask("retry", "--type", "Parcel")).err
        told = await ask("retry", "--status", "failed", "--status", "waiting", "--yes", "--json")
        assert (told.status, told.document["retried"], len(told.document["refused"])) == (1, 2, 1)
        assert [await run.result() for run in runs] == [-1] * 3
        assert "have failed" not in (await asker(orbit, node)("doctor")).out
        assert (await ask("terminate", "--workflow", "send", "--yes")).out == "terminated 1 run\n"
        assert [await run.status() async for run in node.runs(Letter.send)] == ["cancelled"]


@pytest.mark.slow
async def test_parents_and_children_go_on_after_restores(orbit, tmp_path, monkeypatch):
    monkeypatch.setattr(child_watch, "_MIN_INTERVAL", 500)
    async with OrbitNode(port=0, data_dir=tmp_path / "old", actors=[Parcel]) as node:
        ask, child = asker(orbit, node), node.actor(Parcel, "child")
        run = await node.launch(node.actor(Parcel, "parent").forward, "child", 500, id="r")
        while not [one async for one in node.runs(child.send, status="waiting")]:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert (await ask("backup", tmp_path / "backup")).status == 0
        await child.sign()
        assert await run.result() == 500
        assert (
            await ask("restore", tmp_path / "backup", "--actor", "Parcel:parent", "--yes", "--no-paused")
        ).status == 0
        assert await run.result() == 500
    assert (
        await asyncio.to_thread(orbit, "restore", tmp_path / "backup", "--data-dir", tmp_path / "new", "--paused")
    ).status == 0
    async with OrbitNode(port=0, data_dir=tmp_path / "new", actors=[Parcel]) as node:
        new = await node.launch(node.actor(Parcel, "new").forward, "other", 1)
        await node.get_run(node.actor(Parcel, "parent").forward, "r").cancel()
        [restored] = [one async for one in node.runs(node.actor(Parcel, "child").send)]
        assert (await asker(orbit, node)("resume")).status == 0
        await until_status(restored, "cancelled")
        assert await new.result() == 1


async def test_a_failed_run_with_a_key_is_exported_and_imported(orbit, tmp_path, monkeypatch):
    async with OrbitNode(port=0, actors=[Parcel]) as old, OrbitNode(port=0, actors=[Parcel]) as new:
        await until_status(await old.launch(old.actor(Parcel, "p", idempotency_key="k").forward, "child", -1), "failed")
        (tmp_path / "export").write_text((await asker(orbit, old)("actors", "export")).out, encoding="utf-8")
        told = await asker(orbit, new)("actors", "import", tmp_path / "export")
        assert told.status == 0, told.err
        monkeypatch.setenv("SCALES_ARE_MENDED", "1")
        run = await new.launch(new.actor(Parcel, "p", idempotency_key="k").forward, "child", -1)
        await run.retry()
        assert await run.result() == -1
