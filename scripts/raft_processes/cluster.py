"""Nodes as processes on loopback, which signals kill, suspend and resume. Windows cannot suspend them."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from betterproto.lib.google.protobuf import BytesValue

import orbit_lite
import orbit_proto
from orbit_lite._base.system.processes import OWN_GROUP, ask_to_end
from orbit_lite._base.system.signals import posix_signal
from orbit_lite.errors import OrbitError
from orbit_lite.rpc import Channel
from orbit_lite.testing.errors import ClusterFailed
from orbit_lite.testing.ports import HOST, reserve
from raft_processes.node import LEADERSHIPS
from raft_processes.service import DIGEST, STATUS

STATUS_TIMEOUT = 0.5  # seconds
PAUSE = 0.02  # seconds between two queries of the nodes
LAST_WORDS = 500  # characters of a node's log in an error
END_GRACE = 10.0  # seconds for a node to end
PATIENCE = 60.0  # seconds to wait for a state, on a busy machine


def _path(folders: Sequence[Path]) -> str:
    """Return the PYTHONPATH for a node. It leaves out the rest of `sys.path`: the node may use another interpreter."""
    ours = [str(Path(package.__path__[0]).parent) for package in (orbit_lite, orbit_proto)]
    theirs = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    return os.pathsep.join(dict.fromkeys([*ours, str(Path(__file__).parents[1]), *map(str, folders), *theirs]))


class NodeProcess:
    """One node of a `ProcessCluster`. It has a process, which can be stopped and restarted, and a lasting data folder.

    Args:
        prefix: words to put before `command`, to run the node under a wrapper program. May be empty.
        path: further folders for the node's PYTHONPATH.
    """

    def __init__(
        self,
        name: str,
        address: str,
        folder: Path,
        command: Sequence[str],
        prefix: Sequence[str],
        *,
        path: Sequence[Path] = (),
    ) -> None:
        self.name = name
        self.address = address
        self.folder = folder
        self.is_suspended = False
        #: The term in which it led when `ProcessCluster.leader` returned it last.
        self.term = 0
        self._command = [*prefix, *command]
        self._path = path
        self._child: subprocess.Popen[bytes] | None = None
        self._channel: Channel | None = None

    def __repr__(self) -> str:
        state = "down" if not self.is_running else "suspended" if self.is_suspended else "up"
        return f"<{type(self).__name__} {self.name} {self.address} {state}>"

    @property
    def is_running(self) -> bool:
        """Whether the process exists, suspended or not."""
        return self._child is not None and self._child.poll() is None

    @property
    def pid(self) -> int:
        """The process id. Raises ClusterFailed without a process."""
        if self._child is None:
            raise ClusterFailed(f"{self.name} is not running")
        return self._child.pid

    @property
    def log(self) -> Path:
        """The file that collects the node's output, across its restarts."""
        return self.folder.with_suffix(".log")

    def start(self) -> None:
        if self.is_running:
            return
        environment = {**os.environ, "PYTHONPATH": _path(self._path)}
        with self.log.open("ab") as log:
            self._child = subprocess.Popen(  # our own program
                self._command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment, **OWN_GROUP
            )

    def kill(self) -> None:
        """Send SIGKILL, and return when the process has ended. Nothing is flushed, and no peer is told."""
        if self._child is not None:
            self._child.kill()
        self._reap()

    def suspend(self) -> None:
        """Send SIGSTOP: the process stops answering, and its connections stay open. Not on Windows."""
        self._signal(posix_signal("SIGSTOP"))
        self.is_suspended = True

    def resume(self) -> None:
        if self.is_suspended:
            self._signal(posix_signal("SIGCONT"))
        self.is_suspended = False

    def wipe(self) -> None:
        """Delete the folder; the process must not be running."""
        shutil.rmtree(self.folder)

    def end(self) -> None:
        """Ask the node's process to exit, as SIGTERM does. Kill it if it still runs after `END_GRACE` seconds."""
        if self._child is not None and self.is_running:
            self.resume()
            ask_to_end(self._child)
            try:
                self._child.wait(END_GRACE)
            except subprocess.TimeoutExpired:
                self._child.kill()
        self._reap()

    def _signal(self, number: signal.Signals) -> None:
        if self._child is not None and self._child.poll() is None:
            self._child.send_signal(number)

    def _reap(self) -> None:
        child, self._child = self._child, None
        self.is_suspended = False
        if child is not None:
            child.wait()
            if child.stdin is not None:
                child.stdin.close()

    # ------------------------------------------------------------ what it says

    async def status(self) -> dict[str, Any] | None:
        """Ask the node for its Raft status, and return it as a dict. Return None if the node does not answer.

        The function `status_of` in service.py defines the dict's keys.
        """
        reply = await self._ask(STATUS)
        return None if reply is None else json.loads(reply)

    async def digest(self) -> bytes | None:
        """Return a hash of the node's state machine, or None if the node does not answer."""
        return await self._ask(DIGEST)

    async def _ask(self, path: str) -> bytes | None:
        if not self.is_running or self.is_suspended:
            return None
        if self._channel is None:
            self._channel = Channel.from_url(self.address)
        try:
            if not self._channel.is_connected:
                await self._channel.connect()  # at once: the channel's own attempts wait longer and longer
            reply = await self._channel.unary_unary(path, BytesValue(), BytesValue, timeout=STATUS_TIMEOUT)
        except OrbitError:
            return None
        return bytes(reply.value)

    def last_words(self) -> str:
        """Return the last characters of the node's log file."""
        return self.log.read_text(errors="replace")[-LAST_WORDS:] if self.log.exists() else ""

    def leaderships(self) -> list[int]:
        """Return the terms in which this node led, from the file in which the node records them."""
        path = self.folder / LEADERSHIPS
        return [int(line) for line in path.read_text("ascii").split()] if path.exists() else []

    async def close(self) -> None:
        if self._channel is not None:
            self._channel.close()
            await self._channel.wait_closed()
            self._channel = None


class ProcessCluster:
    """A Raft cluster of local processes. `async with ProcessCluster(folder, 3)` starts it and waits for a leader.

    Args:
        config: values for fields of `RaftConfig`, by name.
        module: the Python module that each node runs.
        path: further folders for the nodes' PYTHONPATH.
        addresses: the nodes' addresses. By default each node gets a free port on loopback.
        prefixes: for each node, words to put before its command line, to run the node under a wrapper program.
    """

    def __init__(
        self,
        folder: Path,
        nodes: int = 3,
        *,
        config: Mapping[str, float] | None = None,
        module: str = "raft_processes.node",
        path: Sequence[Path] = (),
        python: str = sys.executable,
        addresses: Sequence[str] = (),
        prefixes: Sequence[Sequence[str]] = (),
    ) -> None:
        self._reserved = [] if addresses else [reserve() for _ in range(nodes)]
        found = addresses or [f"{HOST}:{held.port}" for held in self._reserved]
        names = [f"n{number + 1}" for number in range(nodes)]
        members = [f"--member={name}={address}" for name, address in zip(names, found, strict=True)]
        options = [*members, "--config", json.dumps(dict(config or {}))]
        folder.mkdir(parents=True, exist_ok=True)
        self.nodes = [
            NodeProcess(
                name,
                address,
                folder / name,
                [python, "-m", module, "--node", name, "--folder", str(folder / name), *options],
                prefixes[number] if prefixes else (),
                path=path,
            )
            for number, (name, address) in enumerate(zip(names, found, strict=True))
        ]

    async def __aenter__(self) -> Self:
        try:
            self.start()
            await self.leader()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start(self) -> None:
        """Start all nodes that are not running."""
        for node in self.nodes:
            node.start()

    async def close(self) -> None:
        """End every process; their files stay."""
        for node in self.nodes:
            await node.close()
        await asyncio.gather(*(asyncio.to_thread(node.end) for node in self.nodes))
        for held in self._reserved:
            held.close()
        self._reserved.clear()

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.nodes]

    # ------------------------------------------------------------ what they say

    async def statuses(self) -> dict[str, dict[str, Any]]:
        """Return the statuses of all nodes that answer, by name."""
        found = await asyncio.gather(*(node.status() for node in self.nodes))
        return {node.name: status for node, status in zip(self.nodes, found, strict=True) if status is not None}

    async def leader(self, *, beyond: int = 0, timeout: float = PATIENCE) -> NodeProcess:
        """Wait for a node that leads in a term above `beyond`, and return it. Raises ClusterFailed."""

        def leads(statuses: Mapping[str, dict[str, Any]]) -> NodeProcess | None:
            leading = [node for node in self.nodes if is_leader(statuses.get(node.name), beyond)]
            for node in leading:
                node.term = int(statuses[node.name]["term"])
            return max(leading, key=lambda node: node.term, default=None)

        found: NodeProcess = await self.until(leads, "a leader", timeout=timeout)
        return found

    async def level(self, *, timeout: float = PATIENCE) -> None:
        """Wait until all nodes have applied the same log entries, and no node reports a failure.

        No client may write meanwhile. Raises ClusterFailed if the wait takes more than `timeout` seconds, or if the
        nodes' state machines differ afterwards.
        """

        def is_level(statuses: Mapping[str, dict[str, Any]]) -> bool | None:
            applied = {status["applied"] for status in statuses.values()} | {
                status["last_index"] for status in statuses.values()
            }
            well = not any(status["failure"] or status["fault"] for status in statuses.values())
            return (len(statuses) == len(self.nodes) and len(applied) == 1 and well) or None

        await self.until(is_level, "all nodes at the same entry", timeout=timeout)
        digests = await asyncio.gather(*(node.digest() for node in self.nodes))
        if len(set(digests)) > 1:
            raise ClusterFailed(f"equal logs gave different states: {digests}")

    async def until(
        self, found: Callable[[Mapping[str, dict[str, Any]]], Any], what: str, *, timeout: float = PATIENCE
    ) -> Any:
        """Poll the nodes until `found(statuses)` is not None, and return that value. Raises ClusterFailed."""
        statuses: dict[str, dict[str, Any]] = {}
        try:
            async with asyncio.timeout(timeout):
                while True:
                    statuses = await self.statuses()
                    if (result := found(statuses)) is not None:
                        return result
                    await asyncio.sleep(PAUSE)
        except TimeoutError as error:
            words = "".join(f"\n{node.name}: {node.last_words()}" for node in self.nodes if not node.is_running)
            raise ClusterFailed(f"waited {timeout:g} s for {what}; {self.nodes}: {statuses}{words}") from error

    def leaderships(self) -> dict[int, list[str]]:
        """Return the leaders of each term. Two in one term would break Election Safety (Raft §5.2)."""
        found: dict[int, list[str]] = {}
        for node in self.nodes:
            for term in node.leaderships():
                found.setdefault(term, []).append(node.name)
        return dict(sorted(found.items()))


def is_leader(status: Mapping[str, Any] | None, beyond: int) -> bool:
    return status is not None and bool(status["is_leader"]) and int(status["term"]) > beyond
