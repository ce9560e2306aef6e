"""A thread names what blocks a node's event loop, while it still does."""

import asyncio
import logging
import re
import sys
import threading
import time

import pytest

from orbit_lite import Jobs, OrbitClient, OrbitNode, actor
from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS
from orbit_lite.cli.cluster.doctor import see
from orbit_lite.node.admin.doctor.checks import Verdict, examine
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from tests import needs
from tests.helpers.waiting import until

pytestmark = [pytest.mark.quick, pytest.mark.pypy]

#: Is set when the log has a stall.
named = threading.Event()
#: Is set while the test blocks the loop on purpose.
blocking = threading.Event()


def block():
    blocking.set()
    assert named.wait(30)


@actor("Slow")
class Slow:
    async def on_activate(self):
        if self.context.key.value == "hook":
            block()

    async def at_once(self, blocks: bool = True):
        if blocks:
            block()

    async def after_waiting(self):
        await asyncio.sleep(0)
        block()

    async def in_task(self):
        async def work():
            block()

        await asyncio.gather(work())

    async def briefly(self):
        await asyncio.sleep(0)
        if not named.is_set():
            time.sleep(0.02)  # noqa: ASYNC251

    async def with_the_gil(self):
        for length in range(20, 40):
            if not named.is_set():
                re.fullmatch("(a+)+b", "a" * length)


jobs = Jobs("shop")


@jobs.job
async def resize(waits: bool) -> None:
    if waits:
        await asyncio.sleep(0.01)
    block()


@jobs.job
async def resize_in_a_task(url: str) -> None:
    async def work():
        async with OrbitClient(url) as client:
            await DiagnosisClient(client._nodes.pool.channel(url)).events()
            block()  # inside the callback that has received the answer

    await asyncio.gather(work())


class Naming(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        line = record.getMessage()
        if "Slow." in line or " block > " in line or (blocking.is_set() and "unknown line" in line):
            self.lines.append(line)
            named.set()


@pytest.fixture
def lines():
    named.clear()
    blocking.clear()
    logger, handler = logging.getLogger("orbit_lite.node.watchdog"), Naming()
    logger.addHandler(handler)
    yield handler.lines
    logger.removeHandler(handler)


@pytest.mark.parametrize(
    ("key", "method", "culprit"),
    [("a", "at_once", "at_once"), ("a", "after_waiting", "after_waiting"), ("hook", "at_once", "on_activate")],
)
async def test_the_log_has_type_method_and_stack(lines, key, method, culprit):
    async with OrbitNode(port=0, node_id="one", actors=[Slow]) as node, OrbitClient(node.url) as client:
        await client.actor(Slow, key).at_once(False)  # the next one takes the fast path
        await client.actor("Slow", key).invoke(method, *[True] * (method == "at_once"))
    stack = rf"test_watchdog.py:\d+ {culprit} > test_watchdog.py:\d+ block > threading.py"
    stack = stack if READS_OTHER_THREADS else "an unknown line"
    assert re.match(rf"Slow.{culprit} \(Slow:{key}\) blocks the event loop of one: {stack}", lines[0])


@pytest.mark.parametrize("waits", [False, True])
async def test_a_job_is_named_also_if_it_goes_on_inside_the_callback_of_a_commit(lines, waits):
    async with OrbitNode(port=0, actors=[jobs]):
        await resize.run(waits)
    assert lines[0].startswith("shop.resize.")


@needs.asyncio_loop
async def test_a_job_is_named_if_its_task_goes_on_inside_the_callback_of_a_socket(lines):
    async with OrbitNode(port=0, actors=[jobs]) as node:
        await resize_in_a_task.run(node.url)
    assert lines[0].startswith("shop.resize_in_a_task.")


async def test_doctor_timeline_and_metrics_name_the_method_of_a_task(lines, pytestconfig):
    if pytestconfig.option.uvloop:
        pytest.skip("uvloop does not show whose task runs")
    async with OrbitNode(port=0, node_id="one", actors=[Slow]) as node:
        await node.actor(Slow, "a").in_task()
        await until(lambda: all(stall.has_ended for stall in node._examiner.stalls.recent))
        [finding] = [one for one in examine(await see(node.url, 30)) if "Slow.in_task" in one.evidence]
        _, events = await DiagnosisClient(node.pool.channel(node.url)).events()
        stalls = [sample.labels for sample in node.samples() if sample.name == "orbit_loop_stall_seconds"]
    assert (finding.verdict, "@blocking" in finding.fix) == (Verdict.ADVICE, True)
    assert any(lines[0] in event.text for event in events)
    assert {"member": "one", "method": "Slow.in_task"} in stalls


async def test_many_short_calls_that_block_at_one_line_are_named(lines, monkeypatch):
    # On a busy machine, activating 500 actors is a stall of its own, which must not end the calls' blocking.
    monkeypatch.setattr(Naming, "filter", lambda self, record: "Slow.on_activate" not in record.getMessage())
    async with OrbitNode(port=0, actors=[Slow]) as node:
        await asyncio.gather(*(node.actor(Slow, key).briefly() for key in range(500)))
    assert lines[0].startswith("Slow.briefly")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux" or sys.implementation.name != "cpython", reason="needs threads' CPU time")
async def test_code_that_keeps_the_gil_is_named_afterwards(lines):
    async with OrbitNode(port=0, actors=[Slow]) as node:
        await node.actor(Slow, "a").with_the_gil()
    assert lines[0].startswith("Slow.with_the_gil")


@pytest.mark.slow
async def test_a_program_that_blocks_its_node_is_named_and_never_ended(lines):
    async with OrbitNode(port=0, node_id="one", stall_timeout=1) as node:
        await asyncio.sleep(0.01)
        block()
        assert node.readiness().is_ready
    assert lines[0].startswith("code outside of actors blocks the event loop of one: ")
