"""A real etcd on this machine, whose members a test can kill and pause.

async with LocalEtcd(tmp_path, members=3) as cluster, Etcd(cluster.url) as etcd:
    await cluster.kill(await cluster.leader())
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Self

from orbit_lite._base.system import need_posix
from orbit_lite._base.system.processes import wait_until_stopped
from orbit_lite._base.system.signals import posix_signal
from orbit_lite.errors import ConfigurationError
from orbit_lite.testing.errors import ClusterFailed
from orbit_lite.testing.ports import HOST, Reservation, reserve

__all__ = ["LocalEtcd", "find_etcd"]

#: Seconds to wait for a leader.
PATIENCE = 40.0


def find_etcd() -> str | None:
    """Return the path of the program etcd, or None if PATH has none."""
    return shutil.which("etcd")


class LocalEtcd:
    """An etcd cluster of local processes, numbered from 0. `async with` starts them, and kills them on exit.

    Args:
        folder: holds the members' data and logs.
        program: the etcd program. None takes the program on PATH.
        options: more flags for each member.
        election_timeout: in seconds; etcd's own default is 1. The shortest lease is 1.5 times this, rounded up.
        tls: whether each member also serves TLS, at `tls_url`. Name the certificates in `options`.

    Raises:
        ConfigurationError: etcd is not installed, or this is Windows.
        ClusterFailed: etcd does not start.
    """

    def __init__(
        self,
        folder: Path,
        members: int = 1,
        *,
        program: str | None = None,
        options: Sequence[str] = (),
        election_timeout: float = 0.5,
        tls: bool = False,
    ) -> None:
        need_posix("a local etcd needs Linux or macOS: start etcd yourself, and give its URL to the nodes")
        program = program or find_etcd()
        if program is None:
            raise ConfigurationError("etcd is not installed. Run `apt install etcd-server` or `brew install etcd`")
        self._folder = folder
        self._members = range(members)
        self._tls = tls
        timing = f"--election-timeout={election_timeout * 1000:.0f} --heartbeat-interval={election_timeout * 100:.0f}"
        self._command = [program, "--logger=zap", "--log-level=error", *timing.split(), *options]
        self._held: dict[tuple[str, int], Reservation] = {}
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        self._guards: dict[int, subprocess.Popen[bytes]] = {}
        self._paused: set[int] = set()

    @property
    def endpoints(self) -> list[str]:
        """`http://HOST:PORT` of each member."""
        return [f"http://{HOST}:{self._port('client', member)}" for member in self._members]

    @property
    def url(self) -> str:
        """The URL for `Etcd`, with all members."""
        return "etcd://" + ",".join(endpoint.removeprefix("http://") for endpoint in self.endpoints)

    @property
    def tls_url(self) -> str:
        """The URL for `Etcd` over TLS, with all members under the host name `localhost`."""
        return "etcds://" + ",".join(f"localhost:{self._port('tls', member)}" for member in self._members)

    @property
    def pids(self) -> list[int]:
        """The process ids of the running members."""
        return [child.pid for child in self._children.values()]

    async def start(self, *members: int) -> None:
        """Start members with their existing data. If a majority is then running, wait for a leader."""
        for member in set(members) - self._children.keys():
            self._spawn(member)
        if len(self._children.keys() - self._paused) > len(self._members) / 2:
            await self.leader()

    async def kill(self, *members: int) -> None:
        """Send SIGKILL, and return when the processes have ended."""
        children = [group.pop(member) for member in members for group in (self._guards, self._children)]
        self._paused.difference_update(members)
        for child in children:
            child.kill()
        for child in children:
            child.communicate()

    def pause(self, member: int) -> None:
        """Send SIGSTOP: the member stops answering, and its connections stay open."""
        self._children[member].send_signal(posix_signal("SIGSTOP"))
        wait_until_stopped(self._children[member].pid)
        self._paused.add(member)

    def resume(self, member: int) -> None:
        """Resume a paused member."""
        self._children[member].send_signal(posix_signal("SIGCONT"))
        self._paused.discard(member)

    async def leader(self) -> int:
        """Wait until each running member has a leader, and return the leader."""
        running, end = sorted(self._children.keys() - self._paused), time.monotonic() + PATIENCE
        while running and time.monotonic() < end and all(child.poll() is None for child in self._children.values()):
            said = {member: await asyncio.to_thread(self._metrics, member) for member in running}
            leaders = [member for member in running if b"\netcd_server_is_leader 1" in said[member]]
            if len(leaders) == 1 and all(b"\netcd_server_has_leader 1" in text for text in said.values()):
                return leaders[0]
            await asyncio.sleep(0.02)
        logs = (path.read_text(errors="replace")[-1000:] for path in sorted(self._folder.glob("etcd-*.log")))
        raise ClusterFailed("\n".join(["etcd has no leader", *logs]))

    async def close(self) -> None:
        """Kill all members, and release their ports."""
        await self.kill(*self._children)
        for held in self._held.values():
            held.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start(*self._members)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _metrics(self, member: int) -> bytes:
        """Return the page `/metrics` of an etcd member, or b"" if the member does not answer.

        Unlike a request for the member's status, this request needs no login.
        """
        with closing(HTTPConnection(HOST, self._port("client", member), timeout=5)) as connection:
            try:
                connection.request("GET", "/metrics")
                return connection.getresponse().read()
            except (OSError, HTTPException):
                return b""

    def _port(self, purpose: str, member: int) -> int:
        """Return the port that an etcd member uses for `purpose`. The port stays reserved while the member is down."""
        if (purpose, member) not in self._held:
            self._held[purpose, member] = reserve()
        return self._held[purpose, member].port

    def _advertised_port(self, member: int) -> int:
        """Return the port at which the other etcd members reach this member.

        A benchmark overrides this method, to send the traffic between members through a relay.
        """
        return self._port("peer", member)

    def _spawn(self, member: int) -> None:
        name = f"etcd-{member}"
        peers = {f"etcd-{each}": f"http://{HOST}:{self._advertised_port(each)}" for each in self._members}
        clients = self.endpoints[member] + (f",https://{HOST}:{self._port('tls', member)}" if self._tls else "")
        command = [
            *self._command,
            f"--name={name}",
            f"--data-dir={self._folder / name}",
            f"--initial-cluster={','.join(map('='.join, peers.items()))}",
            f"--listen-peer-urls=http://{HOST}:{self._port('peer', member)}",
            f"--initial-advertise-peer-urls={peers[name]}",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
        ]
        # The user's own etcd variables must not leak in. Old versions need this variable on Arm.
        environment = {"ETCD_UNSUPPORTED_ARCH": "arm64"}
        self._folder.mkdir(parents=True, exist_ok=True)
        with (self._folder / f"{name}.log").open("ab") as log:
            self._children[member] = subprocess.Popen(  # noqa: S603  # the caller names the program
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )
        # If this process exits without `close`, the pipe closes and the guard kills the member.
        guard = ["/bin/sh", "-c", f"read line; kill -9 {self._children[member].pid}"]
        self._guards[member] = subprocess.Popen(guard, stdin=subprocess.PIPE, start_new_session=True)  # noqa: S603
