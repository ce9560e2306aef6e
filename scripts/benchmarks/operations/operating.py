"""What operators wait for: the start of a command, and the admin page. Both ask a node of `orbit-lite serve`."""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from urllib.request import ProxyHandler, build_opener

from benchmarks.browser import CHROMIUM, Browser
from benchmarks.processes import environment
from benchmarks.run import OURS, Run, Step

PAGES = 10
PAGE = f"{PAGES} open pages"
_PROGRAM = ("-m", "orbit_lite")
_open = build_opener(ProxyHandler({})).open


def commands(run: Run) -> Iterator[Step]:
    run.results.note("commands", OURS, "a whole process, minus `python -c pass`; from bytecode")
    yield "commands", partial(measure_commands, run)


def page(run: Run) -> Iterator[Step]:
    run.results.note("page", OURS, "an idle node with TLS; its CPU includes all that it does without pages")
    yield "page", partial(measure_page, run)


@contextmanager
def serving() -> Iterator[dict[str, Any]]:
    """Run a node, and yield what it prints when it is ready."""
    options = ("--new-cluster", "--grpc-port=0", "--http-port=0", "--log-level=error", "--json", "--die-with-parent")
    command = [sys.executable, *_PROGRAM, "serve", *options]
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(command, cwd=folder, env=environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node,
    ):
        ready = json.loads(next(iter(node.stdout or ())))
        with _open(ready["http_url"] + "/events") as events:
            next(line for line in events if b'"state":"up"' in line)
        yield ready


def elapsed_ms(*arguments: str) -> float:
    variables, before = environment({"PYTHONDONTWRITEBYTECODE": ""}), time.perf_counter()
    subprocess.run([sys.executable, *arguments], check=True, env=variables, stdout=subprocess.DEVNULL)
    return (time.perf_counter() - before) * 1e3


def measure_commands(run: Run) -> None:
    with serving() as node:
        for arguments in (("--help",), ("health", "-e", f"localhost:{node['port']}")):
            elapsed_ms(*_PROGRAM, *arguments)  # compiles
            for _ in range(run.repeats):
                more = elapsed_ms(*_PROGRAM, *arguments) - elapsed_ms("-c", "pass")
                run.results.add("commands", arguments[0], OURS, {"ms": more})


def measure_page(run: Run) -> None:
    with serving() as node:
        url = node["http_url"]
        with _open(url) as answer:
            size = len(answer.read()) / 1000
        for _ in range(run.repeats):
            figures = {"kb": size, "percent": load(url, max(1, round(5 * run.seconds)))}
            if CHROMIUM is not None and not run.quick:
                figures["paint_ms"] = first_paint(url)
            run.results.add("page", PAGE, OURS, figures)


def load(url: str, seconds: int) -> float:
    """Return the node's CPU, in percent of a core, while all pages read their streams."""
    with ExitStack() as stack:
        streams = [stack.enter_context(_open(url + "/events")) for _ in range(PAGES)]
        marks = []
        for events in (2, seconds):  # the first two align us with the node's ticks
            for stream in streams * events:
                next(line for line in stream if line.startswith(b"data:"))
            marks.append((cpu_seconds(url), time.monotonic()))
    (cpu, began), (cpu_after, ended) = marks
    return 100 * (cpu_after - cpu) / (ended - began)


def cpu_seconds(url: str) -> float:
    with _open(url + "/metrics") as lines:
        return next(float(line.split()[1]) for line in lines if line.startswith(b"process_cpu_seconds_total"))


def first_paint(url: str) -> float:
    """Return the milliseconds until a new tab shows text. The browser is still starting while it opens the first."""
    paint, times = "performance.getEntriesByName('first-contentful-paint')[0]", []
    with Browser() as browser:
        for _ in range(5):
            browser.add_tab()
            browser.open(url)
            browser.wait(paint)
            times.append(float(browser.run(f"{paint}.startTime")))
    return statistics.median(times)
