"""Node processes on this machine that form a cluster: start, kill, restart and stop them.

No node outlives its parent, however the parent ends: only the parent holds each node's stdin open, and
`--die-with-parent` stops the node when stdin closes.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn, Self, TypeVar

from orbit_lite._base.background import create_task
from orbit_lite._base.system.processes import OWN_GROUP
from orbit_lite.errors import ClusterError, IoError, OrbitError, quote
from orbit_lite.errors import TimeoutError as LimitPassed
from orbit_lite.node.cluster.voters import MOST_VOTERS
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.security.record import INVITED
from orbit_lite.rpc import Channel
from orbit_lite.security.credentials import ClusterCredentials
from orbit_lite.services import RaftAdminClient, RaftReport

_Result = TypeVar("_Result")

_START_LIMIT = 60.0  # seconds for a node to start, and for the nodes to form a cluster, on a busy machine
_ASK_AGAIN = 0.05  # seconds
_ASK_LIMIT = 1.0  # seconds for a node to say who leads
_STOP_GRACE = 1.5  # seconds between SIGTERM and SIGKILL; nothing is lost, since the demo deletes its data anyway
_LAST_WORDS = 4096  # bytes


class NodeProcess:
    """One node of the demo, which runs as a child process.

    Args:
        folder: holds the node's state and its log.
        options: further options for `orbit-lite serve`.
        settings: environment variables, as docs/reference/configuration.md names them.

    Attributes:
        url: the node's address. Like `page` and `pid`, it is known once the node has started.
    """

    def __init__(self, name: str, folder: Path, *options: str, settings: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.url = ""
        #: The URL of its admin page.
        self.page = ""
        self.pid = 0
        #: Whether the demo has ended it.
        self.was_killed = False
        self._log = folder / f"{name}.log"
        self._options = ("--node-id", name, "--data-dir", str(folder / name), *options)
        self._settings = dict(settings or {})
        self._port = "0"
        self._process: asyncio.subprocess.Process | None = None
        self._reading = asyncio.Lock()  # its output allows one reader at a time

    @property
    def is_running(self) -> bool:
        """Whether the process has started and not ended."""
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Start the process, or start it again at the same address. Return when the node serves. Raises OrbitError."""
        command = (sys.executable, "-m", "orbit_lite", "serve", "--no-config", "--json", "--die-with-parent")
        foreign = ("ORBIT_", "ETCD", "PG")  # the user's settings are for other clusters and servers
        environ = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
        try:
            with self._log.open("ab") as log:
                self._process = process = await asyncio.create_subprocess_exec(
                    *(*command, "--bind", "127.0.0.1", "--grpc-port", self._port, *self._options),
                    stdin=asyncio.subprocess.PIPE,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=log,
                    env=environ | self._settings,
                    **OWN_GROUP,  # Ctrl-C in a terminal reaches only the parent, which then stops the nodes
                )
        except OSError as error:
            raise IoError(f"cannot start {command[0]}: {error.strerror}") from error
        self.was_killed = False
        stdout = process.stdout
        try:
            async with asyncio.timeout(_START_LIMIT), self._reading:
                ready = b"" if stdout is None else await stdout.readline()
                if not ready:
                    await process.wait()
                    raise ClusterError(f"{self.ending}: it never served")
        except TimeoutError as error:
            raise LimitPassed(f"{self.name} did not serve within {_START_LIMIT:g} s") from error
        address = json.loads(ready)
        self.url, self.pid, self._port = address["url"], address["pid"], str(address["port"])
        self.page = address.get("http_url") or ""

    @property
    def ending(self) -> str:
        """A sentence that says how the process ended, with the last lines of its log."""
        code = None if self._process is None else self._process.returncode
        how = "runs" if code is None else f"ended with status {code}"
        if code is not None and code < 0:
            how = f"was ended by {signal.Signals(-code).name}"
        lines = self._log.read_bytes()[-_LAST_WORDS:].decode(errors="replace").splitlines()
        words = quote(" / ".join(line.strip() for line in lines[-8:]), 1000)
        return f"{self.name} {how}, and wrote {words or 'nothing'}"

    async def wait(self) -> None:
        """Wait until the process has ended."""
        if self._process is not None:
            await self._process.wait()

    async def kill(self) -> None:
        """End the process by SIGKILL, so that the node can neither say nor write anything more."""
        self.was_killed = True
        if self._process is not None:
            with suppress(ProcessLookupError):  # it has just ended by itself
                self._process.kill()
            await self._process.wait()
            if (stdout := self._process.stdout) is not None:
                async with self._reading:
                    await stdout.read()  # its shards keep the pipe open until they have ended, too

    async def stop(self) -> None:
        """End the process by SIGTERM, and by SIGKILL if that takes too long."""
        self.was_killed = True
        if self._process is None:
            return
        try:
            with suppress(ProcessLookupError, TimeoutError):
                self._process.terminate()
                await asyncio.wait_for(self._process.wait(), _STOP_GRACE)
        finally:
            await self.kill()


class Cluster:
    """A local cluster of `count` node processes, which host the actors of `module`.

    The nodes run within `async with`. Their files stay in `folder`.
    """

    def __init__(
        self,
        count: int,
        module: str,
        folder: Path,
        *,
        log_level: str = "error",
        settings: Mapping[str, str] | None = None,
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        options = ("--cluster-id", f"demo-{os.getpid()}", "--actors", module, "--log-level", log_level)
        self._options = (*options, "--log-format", "text")
        self._settings = settings
        self._count = count
        self.nodes: list[NodeProcess] = []
        #: Credentials for the nodes; None = they have no certificates, since this machine cannot sign any.
        self.cluster_file: Path | None = None
        self._credentials: ClusterCredentials | None = None

    @property
    def running(self) -> list[NodeProcess]:
        """The nodes that run."""
        return [node for node in self.nodes if node.is_running]

    async def __aenter__(self) -> Self:
        try:
            founder = self._add("--new-cluster")
            await founder.start()
            place = {"ORBIT_RAFT_JOIN": await self._invitation(founder)}  # no option: it has a secret, which ps shows
            others = [self._add(settings=place) for _ in range(1, self._count)]
            await asyncio.gather(*(node.start() for node in others))
            await self.guard(self.leader())
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(node.stop() for node in self.nodes), return_exceptions=True)

    def _add(self, *place: str, settings: Mapping[str, str] | None = None) -> NodeProcess:
        name, settings = f"node-{len(self.nodes) + 1}", {**(self._settings or {}), **(settings or {})}
        node = NodeProcess(name, self._folder, *place, *self._options, settings=settings)
        self.nodes.append(node)
        return node

    async def _invitation(self, founder: NodeProcess) -> str:
        """Return the address by which other nodes join the cluster of `founder`, the first node.

        If the cluster uses certificates, the address includes an invitation token, as `token@host:port`.
        """
        file = self._folder / founder.name / "cluster.pem"
        if not file.exists():
            return founder.url
        self.cluster_file, self._credentials = file, credentials_of(file)[1]
        async with self._channel(founder) as channel:
            token = await EnrolmentClient(channel).invite(INVITED["voter"], _START_LIMIT, once=False)
        return f"{token.text}@{founder.url.partition('://')[2]}"

    def _channel(self, node: NodeProcess) -> Channel:
        return Channel.from_url(node.url, ssl=self._credentials)

    async def leader(self) -> NodeProcess:
        """Wait until all running nodes follow one leader, and the cluster has all its voters. Return the leader."""
        try:
            async with asyncio.timeout(_START_LIMIT):
                while True:
                    for node in self.running:
                        if await self._leads_all(node):
                            return node
                    await asyncio.sleep(_ASK_AGAIN)
        except TimeoutError as error:
            raise LimitPassed(f"the nodes did not come together within {_START_LIMIT:g} s") from error

    async def _leads_all(self, node: NodeProcess) -> bool:
        try:
            async with self._channel(node) as channel:
                report = await RaftAdminClient(channel).status(timeout=_ASK_LIMIT)
        except OrbitError:
            return False  # the caller asks again
        return report.role == "leader" and self._is_whole(report)

    def _is_whole(self, report: RaftReport) -> bool:
        voters = min(MOST_VOTERS, self._count - 1 + self._count % 2)  # nodes get their votes in pairs
        following = [member for member in report.members if member.state == "replicate" and member.silence < _ASK_LIMIT]
        return sum(member.voter for member in report.members) >= voters and len(following) >= len(self.running) - 1

    def safest(self, leader: NodeProcess) -> NodeProcess:
        """Return the node that the demo kills last, or not at all.

        A user can keep this node's admin page open, and watch the other nodes being killed and restarted.
        """
        return next((node for node in reversed(self.nodes) if node is not leader), leader)

    async def guard(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Await `work` and return its result, but raise ClusterError as soon as a node exits unexpectedly."""
        doing = create_task(work)
        watching = create_task(self._loss())
        try:
            await asyncio.wait([doing, watching], return_when=asyncio.FIRST_COMPLETED)
            return await (doing if doing.done() else watching)
        finally:
            for task in (doing, watching):
                task.cancel()
            await asyncio.gather(doing, watching, return_exceptions=True)

    async def _loss(self) -> NoReturn:
        while True:
            for node in self.nodes:
                if not node.is_running and not node.was_killed:
                    raise ClusterError(node.ending)
            await asyncio.sleep(_ASK_AGAIN)
