"""The calls that a server with default settings answers in time, under many kinds of overload.

The servers are this version, the version of `--against`, and grpc.aio. This version's clients call all of them. Beside
each scene, a quiet client makes two cheap calls a second, and a health probe comes on a new connection each second.

The columns count the load's calls by their outcome. `last 10 s` has the answers a second at the scene's end. For the
probes and the quiet client, they give the percentage that is answered within 5 s, and the median seconds.

Handlers hold the loop by `time.sleep`, so the scenes need little CPU and run side by side. In the scenes "pool", they
queue for asyncpg's ten connections to a PostgreSQL of their own, which can then answer 13.3 calls a second.

`--case` chooses scenes, also "chatty" and "slight", which run only then. `--seconds` has no effect, since the outcome
depends on the length of an overload.
"""

from __future__ import annotations

import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.actors.postgres import missing
from benchmarks.cluster.failover import OTHER
from benchmarks.network.overload_scenes import DEFAULT_SCENES, HOST, QUICK, SCENES
from benchmarks.processes import ROOT, Contender, Process, SideFailed
from benchmarks.run import OURS, REFERENCE, Run, Step
from orbit_lite.testing.postgres import LocalPostgres

SCENARIO = "overload"
_SIDE = "benchmarks.network.overload_side"
#: How many servers are under load at a time.
_AT_ONCE = 16
#: Seconds between the starts of two servers, since the start of a process needs more CPU than its scene.
_STAGGER = 0.5
_NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    keepalive_requests 1000000;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    upstream backend {{ server {host}:{backend}; {keepalive} }}
    server {{
        listen {host}:{port} http2;
        location / {{ grpc_pass grpc://backend; grpc_read_timeout 1h; }}
    }}
}}
"""


def overload(run: Run) -> Iterator[Step]:
    contenders = run.of_kind(OURS, REFERENCE)
    if run.against is not None:
        contenders.append(Contender(OTHER, OURS, run.against))
    names = [name for name in SCENES if any(text in name for text in run.cases)]
    if not run.cases:
        names = list(QUICK if run.quick else DEFAULT_SCENES)
    if shutil.which("nginx") is None:
        names = [name for name in names if SCENES[name].nginx is None]
        run.results.note(SCENARIO, OURS, "the scenes with nginx are left out: there is no such program")
    if reason := missing():
        names = [name for name in names if SCENES[name].queries.pool is None]
        run.results.note(SCENARIO, OURS, f"the scenes with a pool are left out: {reason}")
    for _ in range(run.repeats):
        yield SCENARIO, partial(_score_all, run, names, contenders)


def _score_all(run: Run, names: list[str], contenders: list[Contender]) -> None:
    scores = {}
    with ThreadPoolExecutor(_AT_ONCE) as threads:
        for name in names:
            for contender in contenders:
                scores[name, contender.name] = threads.submit(_score, name, contender, is_quick=run.quick)
                time.sleep(_STAGGER)
    for (name, contender_name), score in scores.items():
        run.results.add(SCENARIO, name, contender_name, score.result())


def _score(name: str, contender: Contender, *, is_quick: bool) -> dict[str, float]:
    its_own_code = {"PYTHONPATH": str(ROOT / "scripts"), "PYTHONSAFEPATH": "1"}
    with ExitStack() as stack:
        database = None if SCENES[name].queries.pool is None else stack.enter_context(LocalPostgres()).url
        server = Process(contender.python, _SIDE, variables=its_own_code if contender.name == OTHER else None)
        stack.callback(server.end)
        client = Process(sys.executable, _SIDE)
        stack.callback(client.end)
        backend = server.ask("serve", kind=contender.kind, database=database)
        port = backend["port"]
        if SCENES[name].nginx is not None:
            port = stack.enter_context(_nginx(port, keeps_connections=SCENES[name].nginx == "keeps"))
        score: dict[str, float] = client.ask("play", name=name, is_quick=is_quick, port=port, backend=backend)
        return score


@contextmanager
def _nginx(backend: int, *, keeps_connections: bool) -> Iterator[int]:
    """Run nginx in front of the port `backend`, and yield its own port."""
    with tempfile.TemporaryDirectory() as folder, socket.socket() as reservation:
        # While this socket is bound, the system gives its port to no other scene. nginx can still listen there.
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((HOST, 0))
        port = reservation.getsockname()[1]
        keepalive = "keepalive 64;" if keeps_connections else ""
        config = _NGINX.format(host=HOST, port=port, backend=backend, keepalive=keepalive)
        Path(folder, "nginx.conf").write_text(config, encoding="utf-8")
        with subprocess.Popen(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "errors.log"]) as nginx:
            try:
                while not Path(folder, "nginx.pid").exists():
                    if nginx.poll() is not None:
                        raise SideFailed(f"nginx: ended with status {nginx.returncode}")
                    time.sleep(0.05)
                yield port
            finally:
                nginx.kill()
