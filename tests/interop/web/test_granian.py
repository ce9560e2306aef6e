"""`AsgiServer` under granian, which has its HTTP in Rust."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
from grpclib.const import Cardinality

from tests.helpers.waiting import block_until
from tests.interop.web.programs import ROOT
from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import Cell, Outcome
from tests.laws.serving.paced import PacedHttp
from tests.laws.serving.ways import PATIENCE

PROGRAM = """
from limited import with_limits
from orbit_lite.rpc import AsgiServer

app = AsgiServer(with_limits(stall_timeout=3))
"""


@pytest.fixture(scope="module")
def granian(tmp_path_factory):
    pytest.importorskip("granian")
    folder = tmp_path_factory.mktemp("granian")
    (folder / "site_app.py").write_text(PROGRAM, "utf-8")
    with socket.create_server(("127.0.0.1", 0)) as free:  # granian takes no socket
        port = free.getsockname()[1]

    def listens():
        with socket.create_connection(("127.0.0.1", port)):
            return True

    command = [sys.executable, "-m", "granian", "--interface=asgi", f"--port={port}", "site_app:app"]
    environ = os.environ | {"PYTHONPATH": str(ROOT / "tests/laws/serving/apps")}
    with subprocess.Popen(command, cwd=folder, env=environ, start_new_session=True) as process:
        try:
            block_until(listens, every=0.05, within=PATIENCE, ignoring=[OSError])
            yield SimpleNamespace(http_port=port, events=folder / "events")
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("caller", ["web", "web-chunked", "connect", "connect-chunked"])
@pytest.mark.parametrize("kind", [kind for kind in Cardinality if kind is not Cardinality.STREAM_STREAM])
async def test_each_kind_of_call_carries_large_messages_and_its_deadline(granian, caller, kind):
    note = Note("x" * 1_000_000)
    cell = Cell(granian, caller)
    assert await cell.call(kind, [note], metadata={"size": "1000000"}) == Outcome("OK", "", [bytes(note)])
    assert (await cell.call(kind, metadata={"sleep": "3600"}, timeout=0.05)).status == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize("name", ["leaves", "stalls"])
def test_the_handler_ends_if_its_caller_leaves_or_stalls(granian, name):
    asked = {"sleep": 3600} if name == "leaves" else {"size": 10_000, "replies": 10**9}
    with closing(PacedHttp(granian.http_port, "web")) as call:
        call.begin(Cardinality.UNARY_STREAM, b"", {"name": name, **asked})
        call.send()
        block_until(
            lambda: f"{name} began" in granian.events.read_text("utf-8"),
            every=0.05,
            within=PATIENCE,
            ignoring=[OSError],
        )
        if name == "leaves":
            call.close()
        block_until(
            lambda: f"{name} ended" in granian.events.read_text("utf-8"),
            every=0.05,
            within=PATIENCE,
            ignoring=[OSError],
        )
