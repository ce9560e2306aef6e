"""Nodes of `orbit-lite serve` with default settings, as users run them."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import PIPE

from benchmarks.processes import ROOT, SideFailed, environment
from benchmarks.relays import HOST, Relays
from orbit_lite import OrbitClient
from orbit_lite.actors.store.data_dir import CLUSTER_FILE
from orbit_lite.model import NodeId
from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.ports import reserve

NODES = range(3)
#: Seconds for a node to start, and for the cluster to agree on its members.
PATIENCE = 90.0


class Served:
    """Use `serving` to get one. Nodes are named by their number."""

    def __init__(
        self,
        folder: Path,
        ports: list[int],
        python: str | None,
        *,
        tls: bool,
        directory: str,
        actors: str,
        state: str = "",
    ) -> None:
        self.processes: dict[int, asyncio.subprocess.Process] = {}
        self.relays = Relays(lambda: [process.pid for process in self.processes.values()])
        #: The ports at which others reach the nodes.
        self.advertised = self._ports = ports
        self._folder = folder
        self._tls = tls
        self._token = ""
        self._directory = directory
        self._state = state
        self._actors = actors
        self._program = python or sys.executable, "-m", "orbit_lite"
        variables = {**os.environ, "PYTHONPATH": str(ROOT / "scripts")} if python else environment()
        self._environment = {
            name: value for name, value in variables.items() if not name.startswith(("ORBIT_", "XDG_"))
        } | {"HOME": str(folder)}

    def url(self, node: int) -> str:
        return f"{'https' if self._tls else 'http'}://{HOST}:{self.advertised[node]}"

    async def start(self, node: int, *, patience: float = PATIENCE) -> None:
        """Start a node, and return when it is ready. patience: seconds. Raises SideFailed."""
        flags = f"--node-id n{node} --grpc-port {self._ports[node]} --advertise {HOST}:{self.advertised[node]}"
        if self._directory:
            flags += f" --directory {self._directory}"
        if self._state:
            flags += f" --state {self._state}"
        if self._state and self._directory:  # it needs no Raft group
            flags += " --insecure"
        elif node:
            if self._tls and not self._token:
                self._token = re.findall(r"ORB1[^@]+@", await self._command("invite"))[0]
            flags += f" --data-dir n{node} --join {self._token}{HOST}:{self.advertised[0]}"
        else:
            flags += f" --data-dir n{node}" + (" --new-cluster" if self._tls else " --new-cluster --insecure")
        flags += f" --no-config --json --die-with-parent --http-port off --actors {self._actors}"
        with self._log(node).open("ab") as log:
            process = self.processes[node] = await asyncio.create_subprocess_exec(
                *self._program,
                "serve",
                *flags.split(),
                stdin=PIPE,
                stdout=PIPE,
                stderr=log,
                cwd=self._folder,
                env=self._environment,
            )
        line = b""
        with contextlib.suppress(TimeoutError):
            line = await asyncio.wait_for(process.stdout.readline(), patience) if process.stdout else b""
        if b'"pid"' not in line:
            raise SideFailed(f"n{node} does not start: {line!r} {self._log(node).read_text('utf-8')[-1000:]}")

    async def kill(self, node: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.processes[node].kill()
        await self.processes[node].communicate()

    def data_dir(self, node: int) -> Path:
        return self._folder / f"n{node}"

    def _log(self, node: int) -> Path:
        return self._folder / f"n{node}.log"

    def leases_lost(self, node: int) -> int:
        """Return how often the node has logged that its lease is over."""
        return sum(
            "the lease of" in line and " is over" in line for line in self._log(node).read_bytes().decode().splitlines()
        )

    async def _command(self, *words: str) -> str:
        """Run a command against node 0, and return its JSON. Raises SideFailed."""
        flags = ["--json", "-e", self.url(0), *["--cluster-file", f"n0/{CLUSTER_FILE}"] * self._tls]
        process = await asyncio.create_subprocess_exec(
            *self._program, *words, *flags, stdout=PIPE, cwd=self._folder, env=self._environment
        )
        output, _ = await process.communicate()
        if process.returncode:
            raise SideFailed(f"orbit-lite {' '.join(words)} ended with status {process.returncode}")
        return output.decode()

    async def cut_logs(self) -> None:
        """Make all nodes drop their logs, so that a new one needs a copy of the state."""
        await self._command("raft", "snapshot", "--timeout", "600s")

    async def leader(self) -> int:
        """Return the leader, once all nodes vote."""
        async with asyncio.timeout(PATIENCE):
            while True:
                status = json.loads(await self._command("raft", "status"))
                if status.get("leader") and sum(member["voter"] for member in status["members"]) == len(self.processes):
                    return int(NodeId.parse(status["leader"]).key[1:])

    async def term(self) -> int:
        """Return Raft's term, which each election raises."""
        return int(json.loads(await self._command("raft", "status"))["term"])

    async def client(self) -> OrbitClient:
        file = self._folder / "client.pem"
        if self._tls and not file.exists():
            await self._command("cert", "export", file.name)
        return OrbitClient([*map(self.url, range(len(self._ports)))], cluster_file=file if self._tls else None)

    def cpu(self) -> float:
        """Return the seconds of CPU that the nodes' threads have used; more exact than `cpu_of`."""
        files = [
            file for each in self.processes.values() for file in Path(f"/proc/{each.pid}").glob("task/*/schedstat")
        ]
        return sum(int(file.read_text(encoding="ascii").split()[0]) for file in files) / 1e9


@contextlib.asynccontextmanager
async def serving(
    *,
    tls: bool = False,
    relayed: bool = False,
    etcd: Path | None = None,
    python: str | None = None,
    count: int = len(NODES),
    spares: int = 0,
    actors: str = "benchmarks.cluster.failover_side",
    state: str = "",
    directory: str = "",
) -> AsyncIterator[Served]:
    """Run a cluster. etcd: the program, to keep the directory there. python: that of another installation.

    count: its nodes. spares: further ones, which the caller starts. actors: the module that they host.
    state, directory: the URLs for the flags of these names.
    """
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-failover-")))
        ports = [stack.enter_context(reserve()).port for _ in range(count + spares)]
        if etcd is not None:
            server = await stack.enter_async_context(LocalEtcd(folder / "etcd", program=str(etcd), election_timeout=1))
            directory = server.url
        cluster = Served(folder, ports, python, tls=tls, directory=directory, actors=actors, state=state)
        stack.push_async_callback(cluster.relays.close)
        if relayed:
            cluster.advertised = [await cluster.relays.open(node, ports[node]) for node in range(count)]
        try:
            for node in range(count):
                await cluster.start(node)
            yield cluster
        finally:
            for node in cluster.processes:
                await cluster.kill(node)
