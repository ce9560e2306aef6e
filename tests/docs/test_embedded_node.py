"""The manual's FastAPI program with an embedded node, under `fastapi dev`."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests import needs

pytestmark = pytest.mark.repeated(by="docs")

httpx = pytest.importorskip("httpx2")

DOCS = Path(__file__).parents[2] / "docs"
_PROGRAM = re.compile(r"^```python[^\n]*\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def programs_of(page):
    return _PROGRAM.findall(page.read_text(encoding="utf-8"))


def test_no_page_makes_a_node_at_module_level():
    at_module_level = re.compile(r"^\w+ = OrbitNode\(", re.MULTILINE)
    assert [page.name for page in DOCS.rglob("*.md") if any(map(at_module_level.search, programs_of(page)))] == []


@pytest.mark.slow
@needs.signals
def test_the_example_serves_under_fastapi_dev_and_keeps_its_runs_through_a_reload(tmp_path, reserve_port):
    pytest.importorskip("fastapi_cli")
    [example] = [program for program in programs_of(DOCS / "app" / "web-frameworks.md") if "OrbitNode(" in program]
    application = example.partition("with TestClient(app)")[0]
    main = tmp_path / "main.py"
    main.write_text(application, encoding="utf-8")
    log = tmp_path / "log.txt"
    port = reserve_port()

    def answer(method, path, *, until=lambda _: True):
        """Repeat a request until it succeeds with an answer that `until` accepts."""
        while True:
            said = log.read_text(encoding="utf-8")
            assert server.poll() is None, said
            assert "Traceback" not in said, said
            with suppress(httpx.TransportError):
                reply = httpx.request(method, f"http://127.0.0.1:{port}{path}", trust_env=False)
                if reply.is_success and until(reply.json()):
                    return reply.json()
            time.sleep(0.2)

    command = [sys.executable, "-m", "fastapi", "dev", "main.py", "--port", str(port)]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, cwd=tmp_path, stdout=output, stderr=output, start_new_session=True) as server,
    ):
        try:
            before = answer("POST", "/users/ann/exports")
            main.write_text(application + "app.get('/version')(lambda: 2)\n", encoding="utf-8")
            assert answer("GET", "/version") == 2
            for run_id in (before, answer("POST", "/users/bob/exports")):
                assert answer("GET", f"/exports/{run_id}", until=lambda status: status != "running") == "completed"
        finally:
            os.killpg(server.pid, signal.SIGKILL)
