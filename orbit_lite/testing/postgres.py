"""A real PostgreSQL server in a temporary folder, which tests can kill and freeze."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

from orbit_lite._base.system import need_posix
from orbit_lite._base.system.files import user_id
from orbit_lite._base.system.signals import posix_signal
from orbit_lite.errors import ConfigurationError, IoError
from orbit_lite.testing.ports import reserve

_START = 50.0  # seconds until it must answer
_PAUSE = 0.02  # seconds
#: The database superuser, and the account that runs the server instead of root, which PostgreSQL refuses.
_USER = "postgres"


def find_postgres() -> Path | None:
    """Return the folder with the server's programs: from PATH, or else Debian's newest version."""
    if (found := shutil.which("postgres")) is not None:
        return Path(found).resolve().parent
    folders = [program.parent for program in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    return max(folders, key=lambda folder: float(folder.parent.name), default=None)


class LocalPostgres:
    """A running PostgreSQL server that trusts everybody on this machine. Use `with`, or call `close`.

    Its methods block.

    Args:
        settings: server settings, as in postgresql.conf.

    Attributes:
        url: the server's URL, for a node's setting `state`.
        folder: holds the server's Unix socket, `data` and `log`.

    Raises:
        ConfigurationError: PostgreSQL is not installed, or this is Windows.
        IoError: the server does not start.
    """

    def __init__(self, **settings: str) -> None:
        need_posix("a local PostgreSQL needs Linux or macOS: start it yourself, and give its URL to the nodes")
        if (programs := find_postgres()) is None:
            raise ConfigurationError("no program postgres on PATH or where Debian has it: `apt install postgresql`")
        self._programs = programs
        self._user = _USER if user_id() == 0 else None
        self._child: subprocess.Popen[bytes] | None = None
        self._reserved = reserve()  # keeps the port while the server is down
        self.port: int = self._reserved.port
        self.url = f"postgresql://{_USER}@127.0.0.1:{self.port}/postgres"
        self.folder = Path(tempfile.mkdtemp(prefix="postgres-"))
        self._settings = {"listen_addresses": "127.0.0.1", "port": str(self.port), **settings}
        try:
            if self._user is not None:
                shutil.chown(self.folder, self._user)
            self._run("initdb", "--auth=trust", f"--username={_USER}", "--no-sync", "data")
            self.start()
        except BaseException:
            self.close()
            raise

    def _run(self, program: str, *arguments: str) -> str:
        command = [str(self._programs / program), *arguments]
        done = subprocess.run(command, check=False, capture_output=True, text=True, user=self._user, cwd=self.folder)
        if done.returncode:
            raise IoError(f"{program} failed: {done.stderr}")
        return done.stdout.strip()

    def sql(self, text: str) -> str:
        """Run SQL as the superuser, and return the rows as psql prints them. Raises IoError."""
        return self._run("psql", "-XqAt", "-h", str(self.folder), "-p", str(self.port), "-U", _USER, "-c", text)

    def start(self) -> None:
        """Start the server, and wait until it answers."""
        command = [str(self._programs / "postgres"), "-D", "data", "-k", str(self.folder)]
        command += [f"--{name}={value}" for name, value in self._settings.items()]
        deadline, log = time.monotonic() + _START, self.folder / "log"
        while time.monotonic() < deadline:
            if self._child is None or self._child.poll() is not None:  # it exits while old processes remain
                with log.open("ab") as out:
                    self._child = subprocess.Popen(command, stdout=out, stderr=out, user=self._user, cwd=self.folder)
            time.sleep(_PAUSE)
            with suppress(IoError):
                self.sql("SELECT 1")
                return
        raise IoError(f"postgres does not answer: {log.read_text(encoding='utf-8', errors='replace')[-500:]}")

    def pids(self) -> list[int]:
        """Return the server's process ids, the parent first. Each connection has a process."""
        if self._child is None:
            return []
        listed = subprocess.run(["ps", "-A", "-o", "pid=", "-o", "ppid="], check=True, capture_output=True)  # noqa: S607
        pairs = [line.split() for line in listed.stdout.splitlines()]
        return [self._child.pid, *(int(pid) for pid, parent in pairs if int(parent) == self._child.pid)]

    def _signal(self, number: int) -> None:
        if self._child is not None:
            self._child.send_signal(posix_signal("SIGSTOP"))  # so that it starts no further process
        for pid in reversed(self.pids()):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def pause(self) -> None:
        """Freeze the server: its connections stay open, and nothing answers."""
        self._signal(posix_signal("SIGSTOP"))

    def resume(self) -> None:
        """Resume a frozen server."""
        self._signal(posix_signal("SIGCONT"))

    def kill(self) -> None:
        """Kill the server as kill -9 does. `start` lets it recover."""
        self._signal(posix_signal("SIGKILL"))
        if self._child is not None:
            self._child.wait()
        self._child = None

    def close(self) -> None:
        """Stop the server, and delete its folder."""
        if self._child is not None:
            self._child.send_signal(posix_signal("SIGQUIT"))  # at once, but it frees its shared memory
            self._child.send_signal(posix_signal("SIGCONT"))
            self._child.wait()
        self._reserved.close()
        shutil.rmtree(self.folder)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
