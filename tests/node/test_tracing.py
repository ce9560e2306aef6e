"""The trace of a call, from the client to the disk."""

from __future__ import annotations

import io
import json
import logging
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite.telemetry import tracing
from orbit_lite.telemetry.logs import JsonFormatter
from tests.helpers.bank import Balance

pytest.importorskip("opentelemetry.sdk")

_log = logging.getLogger("test.till")


@actor("Till")
class Till:
    state: Balance

    async def add(self, cents: int) -> int:
        _log.warning("adds")
        self.state.cents += cents
        return self.state.cents


def tree(spans: Any) -> dict[str, Any]:
    """Return the names of all spans, each with those below it."""
    below = defaultdict(list)
    for span in sorted(spans.get_finished_spans(), key=lambda span: span.start_time):
        below[span.parent and span.parent.span_id].append(span)

    def names(parent: int | None) -> dict[str, Any]:
        return {f"{span.name} {span.kind.name}": names(span.context.span_id) for span in below[parent]}

    return names(None)


@pytest.fixture
def logged() -> Any:
    """What the actor logs, as JSON."""
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonFormatter())
    _log.addHandler(handler)
    yield lambda: [json.loads(line) for line in stream.getvalue().splitlines()]
    _log.removeHandler(handler)


async def test_a_clients_trace_reaches_the_disk(tmp_path: Path, spans: Any, logged: Any) -> None:
    async with (
        OrbitNode(port=0, data_dir=tmp_path, actors=[Till], trace_ratio=0.0) as node,
        OrbitClient(node.url, trace_ratio=1.0) as client,
    ):
        await client.actor(Till, "one").add(5)
        saving: dict[str, Any] = {"commit INTERNAL": {}, "entry INTERNAL": {"fsync INTERNAL": {}}}
        served = {"Till.add INTERNAL": {"mailbox INTERNAL": {}, **saving}}
        sent = {"orbit.lite.Actors/Invoke CLIENT": {"orbit.lite.Actors/Invoke SERVER": served}}
        assert tree(spans) == {"Till.add INTERNAL": sent}
        (line,) = logged()
        traces = {span.context.trace_id for span in spans.get_finished_spans()}
        assert traces == {int(line["trace_id"], 16)}
        spans.clear()
        await node.actor(Till, "one").add(5)  # the node itself begins no traces
        assert tree(spans) == {}


@pytest.mark.parametrize("where", ["node", "client"])
async def test_a_transaction_is_one_trace(tmp_path: Path, spans: Any, where: str) -> None:
    async with (
        OrbitNode(port=0, data_dir=tmp_path, actors=[Till], trace_ratio=float(where == "node")) as node,
        OrbitClient(node.url, trace_ratio=1.0) as client,
    ):
        bank = node if where == "node" else client

        async def move() -> None:
            await bank.actor(Till, "one").add(-5)
            await bank.actor(Till, "two").add(5)

        spans.clear()
        await bank.transact(move)
        (transaction,) = tree(spans)
        assert transaction == "transaction move INTERNAL"
        names = [span.name for span in spans.get_finished_spans()]
        assert names.count("fsync") >= 1


async def test_the_program_of_a_node_begins_traces_too(spans: Any) -> None:
    @actor("Caller")
    class Caller:
        async def ask(self) -> int:
            return 1

    async with OrbitNode(port=0, actors=[Caller], trace_ratio=1.0) as node:
        spans.clear()
        await node.actor(Caller, "one").ask()
        assert list(tree(spans)) == ["Caller.ask INTERNAL"]


async def test_a_node_that_is_started_within_a_trace_does_not_belong_to_it(tmp_path: Path, spans: Any) -> None:
    tracing.start()
    with tracing.span("main"):
        node = OrbitNode(port=0, data_dir=tmp_path, actors=[Till], trace_ratio=0.0)
        await node.start()
    try:
        async with OrbitClient(node.url) as client:
            await client.actor(Till, "one").add(5)
        assert tree(spans) == {"main INTERNAL": {}}
    finally:
        await node.stop()
