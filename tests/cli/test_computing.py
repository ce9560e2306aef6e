"""On PyPy, a process outlasts handlers that compute while its watchdog looks at them."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from orbit_lite import BlockingClient
from orbit_lite.rpc import BlockingChannel
from tests import needs

pytestmark = [
    pytest.mark.pypy,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.implementation.name != "pypy", reason="only PyPy's compiler makes that dangerous"),
    needs.signals,
]

REQUESTS = 100
PROGRAM = """
import copy, time
from grpclib.const import Cardinality, Handler
from orbit_lite import actor

def compute(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        copy.deepcopy({"rows": [{"id": i, "name": "x", "tags": ["a", "b"], "more": []} for i in range(20_000)]})

class Reports:
    async def make(self, stream):
        await stream.recv_message()
        compute(1.3)
        await stream.send_message(b"made")

    def __mapping__(self):
        return {"/demo.Reports/Make": Handler(self.make, Cardinality.UNARY_UNARY, bytes, bytes)}

@actor("Report")
class Report:
    async def make(self):
        compute(0.7)
        return "made"
"""


def outlasts(process, call):
    """Make all calls, and return the log of the process."""
    with ThreadPoolExecutor(1) as reader:
        log = reader.submit(process.stderr.read)
        try:
            for _ in range(REQUESTS):
                call()
            assert process.poll() is None
        finally:
            process.kill()
        return log.result()


def test_run_outlasts_handlers_that_compute_and_reports_them(start, tmp_path):
    (tmp_path / "reports.py").write_text(PROGRAM, "utf-8")
    process = start("run", "reports:Reports", "-p", 0, "--json", modules=tmp_path)
    with BlockingChannel("127.0.0.1", json.loads(process.stdout.readline())["port"]) as channel:
        log = outlasts(process, lambda: channel.unary_unary("/demo.Reports/Make")(b"", timeout=60))
    assert "the event loop is blocked" in log


def test_serve_outlasts_methods_that_compute_and_names_them(start, tmp_path):
    (tmp_path / "reports.py").write_text(PROGRAM, "utf-8")
    process = start("serve", "--no-config", "-p", 0, "--json", "--actors", "reports", modules=tmp_path)
    with BlockingClient(json.loads(process.stdout.readline())["url"]) as client:
        log = outlasts(process, lambda: client.actor("Report", "a").invoke("make", timeout=60))
    assert "Report.make (Report:a) blocks the event loop" in log
