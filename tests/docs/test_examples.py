"""The programs of docs/examples, on a real node and under real web servers with two workers."""

import json
import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.admin.page.test_page import EVIL, browser

httpx = pytest.importorskip("httpx2")
pytest.importorskip("gunicorn")

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"
RELEASED = sorted((Path(__file__).parents[1] / "release" / "programs").glob("*/examples"))
SERVERS = {
    "uvicorn": "uvicorn --workers 2 --port {} --timeout-graceful-shutdown 1 --timeout-worker-healthcheck 120",
    "gunicorn": "gunicorn --workers 2 --threads 8 --preload --bind 127.0.0.1:{} --graceful-timeout 1",
    "gunicorn for ASGI": "gunicorn --workers 2 --preload --bind 127.0.0.1:{} -k uvicorn.workers.UvicornWorker",
}


class Example:
    def __init__(self, stack, program, folder, server, ports):
        name = program.name
        self._stack, self._folder = stack, folder
        grpc_port, port = self._ports = ports
        self._environment = {
            **os.environ,
            "PYTHONPATH": str(program.parent),
            "ORBIT_ENDPOINT": f"http://127.0.0.1:{grpc_port}",
            "HOME": str(folder),  # gunicorn keeps a socket there
        }
        self._serve = f"orbit_lite serve --no-config --actors {name} --data-dir data -p {grpc_port} --http-port off"
        self.node = self._start(self._serve, grpc_port)
        self._start(f"{SERVERS[server].format(port)} {name}:app", port)
        self.url = f"http://127.0.0.1:{port}"
        limits = httpx.Limits(max_keepalive_connections=0)  # so that any worker may get a request
        self.web = stack.enter_context(httpx.Client(base_url=self.url, timeout=100, limits=limits, trust_env=False))

    def _start(self, command, port):
        process = subprocess.Popen([sys.executable, "-m", *command.split()], cwd=self._folder, env=self._environment)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        while True:
            assert process.poll() is None
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                return process
            time.sleep(0.05)

    def kill_and_restart_the_node(self):
        self.node.kill()
        self.node.wait()
        self.node = self._start(self._serve, self._ports[0])


def sources():
    """Return today's folder of examples, and those of releases that have other ones."""
    by_content = {frozenset(map(Path.read_bytes, folder.glob("*.py"))): folder for folder in (*RELEASED, EXAMPLES)}
    return list(by_content.values())


@pytest.fixture(params=sources(), ids=lambda folder: folder.parent.name)
def start(request, tmp_path, reserve_port):
    with ExitStack() as stack:
        yield lambda name, server: Example(
            stack, request.param / name, tmp_path, server, (reserve_port(), reserve_port())
        )


@pytest.mark.parametrize("name", ["shop", "auction", "agent"])
def test_an_example_is_short(name):
    assert len((EXAMPLES / f"{name}.py").read_text(encoding="utf-8").splitlines()) < 120


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("server", ["uvicorn", "gunicorn for ASGI"])
def test_the_shop_sells_all_goods_of_an_order_once_or_none(start, server):
    web = start("shop", server).web

    def order(key, card="good", **items):
        cart = {"customer": "ann", "card": card, "items": items}
        return web.post("/orders", json=cart, headers={"Idempotency-Key": key})

    for name in ("tea", "cup"):
        web.put(f"/products/{name}", json={"cents": 100, "count": 5}).raise_for_status()
    sale = {"customer": "ann", "cents": 300, "status": "paid"}
    assert [order("1", tea=1, cup=2).json() for _ in range(4)] == [sale] * 4
    assert order("2", tea=1, cup=4).status_code == 409
    assert order("3", card="declined", tea=1).status_code == 402
    assert order("4", tea=-1).status_code == 422
    assert [web.get(f"/products/{name}").json()["count"] for name in ("tea", "cup")] == [4, 3]
    assert web.get("/orders", params={"customer": "ann"}).json() == [sale]


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.skipif(browser.CHROMIUM is None, reason="no Chromium is installed")
def test_a_browser_sees_the_bids_of_others_also_after_a_crash(start):
    example = start("auction", "uvicorn")
    with browser.Browser(390, 800) as visitor:
        visitor.open(example.url)
        visitor.wait("best.textContent == 'No bid yet'")
        visitor.run("bidder.value = 'ann'; amount.value = 10; button.click()")
        visitor.wait("best.textContent == 'ann bids 10'")
        example.kill_and_restart_the_node()
        example.web.post("/lots/vase/bids", json={"bidder": EVIL, "amount": 20}).raise_for_status()
        visitor.wait(f"best.textContent == {json.dumps(f'{EVIL} bids 20')}")
        visitor.run("button.click()")
        visitor.wait("problem.textContent == 'Bid more than 20.'")
        assert visitor.run("document.images.length") == 0


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_agent_streams_tokens_and_waits_for_approval_through_a_crash(start):
    example = start("agent", "gunicorn")
    web = example.web
    with web.stream("GET", "/ann/live") as live:
        lines = live.iter_lines()
        assert next(lines) == ": connected"
        run = web.post("/ann/questions", data={"text": "refund 7"}).json()["run"]
        seen = []
        while {"role": "assistant", "text": "ACTION: refund 7"} not in seen:
            if (line := next(lines)).startswith("data: "):
                seen.append(json.loads(line.removeprefix("data: ")))
    assert [item for item in seen if isinstance(item, str)] == ["ACTION: ", "refund ", "7 "]
    example.kill_and_restart_the_node()
    assert web.post("/ann/approvals", data={"run": run, "approve": "yes"}).json() == {"text": "Done."}
    assert [message["role"] for message in web.get("/ann/history").json()] == ["user", "assistant", "tool"]
