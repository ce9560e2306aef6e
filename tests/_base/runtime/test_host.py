"""The tables of what each part needs from its host are true, cell by cell."""

import asyncio
import json
import os
import re
import runpy
import subprocess
import sys
import threading
import tomllib
from dataclasses import dataclass
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace
from typing import Annotated

import pytest

from orbit_lite import ConfigurationError, Indexed, OrbitNode, Server, actor
from orbit_lite.rpc import ServerConfig
from orbit_lite.services import GrpcHealthService
from tests.helpers.loopback import listening
from tests.helpers.tls import PEM, server_context

ROOT = Path(__file__).parents[3]
PROGRAM = Path(__file__).with_name("host_parts.py")
PAGE = (ROOT / "docs" / "grpc" / "hosts.md").read_text(encoding="utf-8")
NODES_PAGE = (ROOT / "docs" / "reference" / "clusters.md").read_text(encoding="utf-8")


def table_of(page):
    table = next(paragraph for paragraph in page.split("\n\n") if paragraph.startswith("| part | `ssl` |"))
    return [[cell.strip(" `") for cell in line.split("|")[1:-1]] for line in table.splitlines()]


HEAD, _, *ROWS = table_of(PAGE)
ROWS += table_of(NODES_PAGE)[2:]


@dataclass
class Rings:
    rings: Annotated[int, Indexed] = 0


@actor("Bell")
class Bell:
    state: Rings

    async def ring(self) -> str:
        return "ring" * 100  # long enough to be compressed


async def check_column(command, lacking, folder):
    async with OrbitNode(port=0, actors=[Bell], server=ServerConfig(compression="gzip")) as node, Server([]) as server:
        await server.start("127.0.0.1", 0, ssl=server_context())
        environment = {**os.environ, "TLS_PORT": str(server.port), "SSL_CERT_FILE": str(PEM)}
        command = [*command, str(node.port), lacking]
        errors = json.loads(await asyncio.to_thread(subprocess.check_output, command, cwd=folder, env=environment))
    marks = {re.split(r"\W", row[0])[0].lower(): row[HEAD.index(lacking)] for row in ROWS}
    name = lacking.removesuffix("s")
    assert {part: "yes" if name in (error or "") else error or "" for part, error in errors.items()} == marks


@pytest.mark.slow
@pytest.mark.skipif(sys.implementation.name != "cpython", reason="the modules have other names")
@pytest.mark.parametrize("lacking", HEAD[1:])
async def test_exactly_the_marked_parts_fail_and_say_what_they_lack(lacking, tmp_path):
    await check_column([sys.executable, PROGRAM], lacking, tmp_path)


@pytest.mark.slow
def test_servers_can_be_imported_without_mmap():
    program = "import sys; sys.modules['mmap'] = None; from orbit_lite.rpc import AsgiServer, Server"
    assert subprocess.call([sys.executable, "-c", program]) == 0


@pytest.mark.skipif("ORBIT_FROZEN" not in os.environ, reason="`nox -s package` builds the program")
@pytest.mark.repeated(by="package")
async def test_the_parts_work_when_pyinstaller_has_frozen_them(tmp_path):
    await check_column([os.environ["ORBIT_FROZEN"]], "a Python to start", tmp_path)


@pytest.mark.slow
@pytest.mark.repeated(by="package")
def test_the_hook_for_pyinstaller_has_the_files_and_the_modules_that_load_by_name():
    pytest.importorskip("PyInstaller")
    points = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["entry-points"]
    (folder,) = resolve_name(points["pyinstaller40"]["hook-dirs"])()
    imports, datas = set(), []
    api = SimpleNamespace(add_imports=lambda *names: imports.update(names), add_datas=datas.extend)
    runpy.run_path(f"{folder}/hook-orbit_lite.py")["hook"](api)
    modules = {f"orbit_lite.{name}" for name in ("node.node", "node.backup.online", "cli.node.serve", "raft.consensus")}
    assert modules <= imports
    files = {Path(place, Path(file).name).as_posix() for file, place in datas}
    assert {"orbit_lite/node/admin/page/static/index.html", "orbit_proto/descriptors.binpb"} <= files


@pytest.mark.parametrize("allowed", [0, 3])
async def test_a_durable_node_with_too_few_threads_says_so_and_writes_nothing(allowed, tmp_path, monkeypatch):
    started, real = [], threading.Thread.start

    def start(thread):
        if sum(one.is_alive() for one in started) >= allowed:
            raise RuntimeError("can't start new thread")
        started.append(thread)
        real(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    with pytest.raises(ConfigurationError, match="a node needs a thread"):
        await OrbitNode(port=0, data_dir=tmp_path / "data").start()
    monkeypatch.undo()
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(("file", "dials"), [("function.py", 3), ("warm_function.py", 1)])
async def test_the_serverless_functions_of_the_page_connect_as_often_as_it_says(file, dials):
    def invoke(url):
        names = {}
        exec(PAGE.partition(f"```python {file}\n")[2].partition("```")[0], names)  # noqa: S102
        answers = [names["handler"](url) for _ in range(3)]
        if "runner" in names:
            names["runner"].close()
        return answers, names["pool"].stats.endpoints[0].dials

    async with listening(Server([GrpcHealthService()])) as server:
        assert await asyncio.to_thread(invoke, f"http://127.0.0.1:{server.port}") == (["SERVING"] * 3, dials)
