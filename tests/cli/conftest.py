"""The program, as a function call and as a process, and a node to ask."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import pytest

from orbit_lite.cli.main import main
from tests.cli.program import Orbit, Outcome, Process, Start, first_line, serving
from tests.helpers.programs import importing_from, running_python

ACTORS = """
import asyncio

from orbit_lite.actors import actor
from orbit_lite.errors import InvocationFailed


@actor("Echo")
class Echo:
    async def echo(self, *args):
        return list(args)

    async def key(self):
        return [self.context.key.kind.name, self.context.key.value]

    async def refuse(self):
        raise InvocationFailed.because("not today 🙅")

    async def count(self, last):
        for number in range(last):
            yield number

    async def wait(self, seconds):
        await asyncio.sleep(seconds)
"""


@pytest.fixture
def orbit(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Orbit:
    """Run the program within this process."""
    for name in list(os.environ):
        if name.startswith("ORBIT_"):
            monkeypatch.delenv(name)

    def run(*arguments: object) -> Outcome:
        capsys.readouterr()
        status = main([str(argument) for argument in arguments])
        return Outcome(status, *capsys.readouterr())

    return run


@pytest.fixture(scope="module")
def start() -> Iterator[Start]:
    """Start the program in its own process. Processes that still run after the tests of a file are killed."""
    with processes() as start_one:
        yield start_one


@contextmanager
def processes() -> Iterator[Start]:
    def start_one(*arguments: object, modules: Path | None = None) -> Process:
        ours = ("ORBIT_", "PYTHONUNBUFFERED")  # most users' Python buffers what goes into a pipe
        environ = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
        if modules is not None:
            environ |= importing_from(modules)
        pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "encoding": "utf-8"}
        return running.enter_context(running_python("-m", "orbit_lite", *arguments, env=environ, **pipes))

    with ExitStack() as running:
        yield start_one


@pytest.fixture(scope="session")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """The ready line of a node that hosts the actor type Echo; tests must leave it serving."""
    folder = tmp_path_factory.mktemp("actors")
    with processes() as start, serving(start, folder, ACTORS, "--node-id", "test:one") as ready:
        yield ready


@pytest.fixture
def own_node(start: Start, tmp_path: Path) -> Iterator[dict[str, Any]]:
    """A node like `node` for a single test, which may drain or stop it."""
    with serving(start, tmp_path, ACTORS, "--node-id", "test:own") as ready:
        yield ready


@dataclass(frozen=True)
class RaftNode:
    """A node with `raft.enabled`, for the address `url` and the data_dir `folder`."""

    name: str
    port: int
    folder: Path

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


StartRaft: TypeAlias = Callable[..., Process]


@pytest.fixture(scope="module")
def start_raft(start: Start) -> StartRaft:
    """Start a node of a cluster, and wait until it serves.

    seeds: the founders, including this node, or the nodes to join. Without seeds it continues with its store.
    """

    def start_one(
        node: RaftNode, seeds: Iterable[RaftNode] = (), *, cluster_id: str = "default", join: bool = False
    ) -> Process:
        node.folder.mkdir(parents=True, exist_ok=True)
        file = node.folder / "node.toml"
        founders = [] if join else [f"{seed.name}@{seed.url}" for seed in seeds]
        contacts = [seed.url for seed in seeds] if join else []
        file.write_text(
            f"""
            [server]
            node_id = {json.dumps(node.name)}
            data_dir = {json.dumps(str(node.folder))}
            [protocols.grpc]
            port = {node.port}
            [cluster]
            id = {json.dumps(cluster_id)}
            seed_nodes = {json.dumps(founders)}
            [raft]
            enabled = true
            join = {json.dumps(contacts)}
            election_timeout_min = "500ms"
            election_timeout_max = "1s"
            heartbeat_interval = "100ms"
            [logging]
            level = "error"
            """,
            encoding="utf-8",
        )
        process = start("serve", "-c", file, "--json", "--die-with-parent")
        first_line(process)
        return process

    return start_one


MakeNodes: TypeAlias = Callable[..., list[RaftNode]]


@pytest.fixture(scope="module")
def make_nodes(reserve_port: Callable[[], int]) -> MakeNodes:
    """Return nodes with these names, each with a free port and its own folder. They are not started."""

    def make(folder: Path, *names: str) -> list[RaftNode]:
        return [RaftNode(name, reserve_port(), folder / name) for name in names]

    return make


LeaderOf: TypeAlias = Callable[..., RaftNode]


@pytest.fixture
def leader_of(orbit: Orbit) -> LeaderOf:
    """Wait for an election, within the test's time limit, and return the node that leads."""

    def find(*nodes: RaftNode) -> RaftNode:
        while True:
            for node in nodes:
                told = orbit("raft", "status", "-e", node.url, "--json")
                if told.status == 0 and told.document["role"] == "leader":
                    return node
            time.sleep(0.05)

    return find
