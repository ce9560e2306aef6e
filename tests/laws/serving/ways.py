"""The ways of serving. Each runs an app of the folder `apps` in a process of its own.

To see whether a law holds in another release, set LAWS_PYTHON to a Python that has that release installed.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite._base.left_out import is_left_out

#: Seconds after which a test stops waiting for something that must happen.
PATIENCE = 60
#: The ports that each way has. "run" is `orbit-lite run`, and "workers" adds `--workers 2`.
#: grpclib's server takes only the services of an app.
WAYS = {
    "server": {"native"},
    "uvicorn": {"http"},
    "run": {"native", "http"},
    "workers": {"native", "http"},
    "grpclib": {"native"},
}


def arguments_of(way, app, bind):
    """Return Python's arguments for a way, or skip the test if this installation lacks the way."""
    if way == "uvicorn" and not find_spec("uvicorn"):
        pytest.skip("uvicorn is not installed")
    if way not in ("run", "workers"):
        return ["-m", "host", way, app, bind]
    if is_left_out("orbit_lite.cli"):
        pytest.skip(f"the way {way!r} needs the command line, which is not installed")
    if way == "workers" and sys.platform == "win32":
        pytest.skip("the tests end workers by signals, which Windows lacks")
    options = ["--bind", bind, "--http-port=0", "--log-format=text", "--json"]
    if not bind.startswith("unix:"):
        options.append("--grpc-port=0")
    if bind != "127.0.0.1" and not bind.startswith("unix:"):
        options.append("--insecure")
    workers = ["--workers=2"] if way == "workers" else []
    return ["-m", "orbit_lite", "run", app, "--no-reflection", *options, *workers]


class Served:
    """A server's process, which serves within a `with` block.

    Args:
        app: MODULE:NAME of a ServerApp, or of a plain function that returns a ServerApp.
        folder: the process's working directory.
        options: further options of `orbit-lite run`. The other ways ignore them.
        env: further environment variables.

    Attributes:
        port: the port for native gRPC, or None.
        http_port: the port for gRPC-Web and Connect, or None.
    """

    def __init__(self, way, app, folder, *, bind="127.0.0.1", options=(), env=None):
        self.way = way
        self.folder = folder
        self._command = [os.environ.get("LAWS_PYTHON", sys.executable), *arguments_of(way, app, bind), *options]
        self._env = {**os.environ, "PYTHONPATH": str(Path(__file__).with_name("apps")), **(env or {})}

    def __enter__(self):
        (self.folder / "events").touch()
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                self._command, cwd=self.folder, env=self._env, stdout=log, stderr=log, start_new_session=True
            )
        try:
            ready = self._wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        self.port = ready["port"]
        self.http_port = ready["http_url"] and int(ready["http_url"].rpartition(":")[2])
        return self

    def __exit__(self, *_):
        if sys.platform == "win32":
            self.process.kill()
        else:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def _wait_until_ready(self):
        until = time.monotonic() + PATIENCE
        while self.process.poll() is None and time.monotonic() < until:
            _, found, rest = self.log.partition('{"event": "ready"')
            if found:
                return json.JSONDecoder().raw_decode(found + rest)[0]
            time.sleep(0.02)
        raise AssertionError(f"the server has not started:\n{self.log}")

    @property
    def log(self):
        """All that the server has written to stdout and stderr."""
        return (self.folder / "log").read_text("utf-8", "replace")

    @property
    def events(self):
        """The lines that the app has passed to `probe.record`."""
        return (self.folder / "events").read_text("utf-8").splitlines()

    async def until(self, condition):
        """Wait until a function returns a true value."""
        until = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < until, f"last events: {self.events[-10:]}\n{self.log[-4000:]}"
            await asyncio.sleep(0.01)

    def stop(self):
        """Send SIGTERM, and return the exit status."""
        self.process.terminate()
        return self.process.wait(PATIENCE)
