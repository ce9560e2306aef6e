"""A request's trace leads to its run, and the parent of every span is exported. The SDK is the real one."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from orbit_lite import ActorContext, OrbitClient, OrbitNode, Queue, actor, workflow
from tests.cli.data.asking import asker
from tests.helpers.waiting import until, until_status

trace = pytest.importorskip("opentelemetry.trace")


def pack() -> None:
    with trace.get_tracer("shop").start_as_current_span("on a thread"):
        pass


async def refuse() -> None:
    raise ValueError("out of stock")


@dataclass
class Stock:
    count: int = 10


@actor("Order")
class Order:
    state: Stock
    context: ActorContext

    async def take(self) -> None:
        self.state.count -= 1

    async def pay(self) -> None:
        self.context.signal("paid")

    @workflow
    async def fulfil(self) -> None:
        await self.context.step("own", self.take)
        await self.context.step("other", self.context.actor(Order, "shelf").take)
        await self.context.launch(self.context.actor(Order, "audit").check)
        await self.context.wait("paid")
        await self.context.step("child", self.context.actor(Order, "mail").send)

    @workflow
    async def check(self) -> None:
        pass

    @workflow(queue=Queue("mail", concurrency=1))
    async def send(self) -> None:
        await self.context.step("pack", pack)

    @workflow
    async def fail(self) -> None:
        await self.context.step("refuse", refuse)


@actor("Report")
class Report:
    context: ActorContext

    @workflow(every="1s")
    async def tick(self) -> None:
        await self.context.step("pack", pack)


def request() -> Any:
    return trace.get_tracer("shop").start_as_current_span("request")


def ancestors(spans: Any) -> dict[str, list[str]]:
    """Return the names above each span. Raises KeyError if a parent was not exported."""
    by_id = {(span.context.trace_id, span.context.span_id): span for span in spans.get_finished_spans()}

    def above(span: Any) -> list[str]:
        if span.parent is None:
            return []
        parent = by_id[span.context.trace_id, span.parent.span_id]
        return [parent.name, *above(parent)]

    return {span.name: above(span) for span in by_id.values()}


async def test_a_requests_trace_has_its_run_and_the_queued_child_over_a_restart(spans, orbit, tmp_path):
    settings = {"port": 0, "node_id": "one", "data_dir": tmp_path, "actors": [Order], "trace_ratio": 0.0}
    async with OrbitNode(**settings) as node, OrbitClient(node.url, trace_ratio=0.0) as client:
        with request() as first:
            run = await client.launch(client.actor(Order, "7").fulfil, id="r")
        await until_status(run, "waiting")
        await node.actor(Order, "7").send()  # no request has traced it
    async with OrbitNode(**settings) as node:
        order = node.actor(Order, "7")
        await order.pay()
        await node.get_run(order.fulfil, "r").result()
        shown = (
            await asker(orbit, node)("workflows", "show", "--key-kind=string", "Order", "7", "r", "--json")
        ).document
    above = ancestors(spans)
    assert above["start Order.fulfil"][-1] == "request"
    for name in ("step own", "step other", "start Order.send", "workflow Order.fulfil"):
        assert above[name][0] == "start Order.fulfil"
    assert above["on a thread"][:3] == ["step pack", "start Order.send", "start Order.fulfil"]
    assert "start Order.fulfil" in above["start Order.check"]
    assert "step other" in above["Order.take"]
    ours = [span for span in spans.get_finished_spans() if span.instrumentation_scope.name != "shop"]
    assert {span.context.trace_id for span in ours} == {first.get_span_context().trace_id}
    assert int(shown["trace_id"], 16) == first.get_span_context().trace_id


async def test_a_repeated_request_links_to_the_run_and_the_log_names_its_trace(spans, caplog):
    async with OrbitNode(port=0, actors=[Order], trace_ratio=0.0) as node:
        for _ in range(2):
            with request():
                run = await node.launch(node.actor(Order, "7").fail, id="r")
            await until_status(run, "failed")
    first, second = [span for span in spans.get_finished_spans() if span.name == "start Order.fail"]
    assert [link.context.span_id for link in second.links] == [first.context.span_id]
    [attempt] = [record for record in caplog.records if "attempt 1" in record.getMessage()]
    assert int(attempt.trace_id, 16) == first.context.trace_id


async def test_scheduled_and_queued_runs_without_a_request_have_whole_traces(spans):
    async with OrbitNode(port=0, actors=[Order, Report], trace_ratio=1.0) as node:
        await node.actor(Order, "7").send()
        await until(lambda: any(span.name == "workflow Report.tick" for span in spans.get_finished_spans()))
    above = ancestors(spans)
    assert above["workflow Report.tick"][0] == "start Report.tick"
    assert above["workflow Order.send"][0] == "start Order.send"


@actor("Brief")
class Brief:
    context: ActorContext

    @workflow(keep=0.01)
    async def fail(self) -> None:
        await self.context.step("refuse", refuse)


async def test_an_expired_run_leaves_neither_its_trace_nor_its_failures(spans):
    async with OrbitNode(port=0, actors=[Brief], trace_ratio=1.0) as node:
        brief = node.actor(Brief, "7")
        await asyncio.gather(brief.fail(), return_exceptions=True)
        while await node._wiring.kept.find("Brief", "", 1):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    assert "step refuse" in ancestors(spans)
