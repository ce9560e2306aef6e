"""Restarts, Ctrl-C and limits, with real processes."""

import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from orbit_lite._base import system
from orbit_lite._base.system import processes
from orbit_lite._base.system.signals import posix_signal
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.shards.slot import carrier_of
from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.postgres import LocalPostgres

RESTARTING = """
import os, signal, sys, time
from orbit_lite._base.system.processes import allow_restarts, restart

allow_restarts()
signal.signal(signal.SIGTERM, lambda *_: (print("terminated", flush=True), os._exit(0)))
print(sys.argv[1], flush=True)
if not os.path.exists("restarted"):
    open("restarted", "x").close()
    restart()
if sys.argv[1] == "ends":
    sys.exit(7)
while True:
    time.sleep(0.05)
"""

WORKERS = """
import asyncio, os, signal, sys, threading
from orbit_lite.rpc import Server, run_workers

async def serve(worker):
    async with Server([]) as server:
        await server.start(sock=worker.sock)
        os.write(1, b"up\\n")
        await worker.stopping()
        await server.drain(5.0)
    os.write(1, b"drained\\n")

def press_ctrl_c():
    from orbit_lite._base.system.processes import wait_for_end_of_stdin
    wait_for_end_of_stdin()
    signal.raise_signal(signal.SIGINT) if sys.platform == "win32" else os.kill(os.getpid(), signal.SIGINT)

if __name__ == "__main__":
    threading.Thread(target=press_ctrl_c, daemon=True).start()
    run_workers(serve, workers=2, host="127.0.0.1", start_method="spawn")
"""


@contextmanager
def running(program, folder, *arguments):
    script = folder / "my program.py"
    script.write_text(program, encoding="utf-8")
    paths = os.pathsep.join(map(os.path.abspath, sys.path))
    command = [sys.executable, script, *arguments]
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": os.environ | {"PYTHONPATH": paths}}
    with subprocess.Popen(command, cwd=folder, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def test_a_program_that_restarts_keeps_its_arguments_and_gives_its_status(tmp_path):
    with running(RESTARTING, tmp_path, "ends") as process:
        assert process.stdout.read().split() == ["ends", "ends"]
        assert process.wait() == 7


def test_a_program_that_has_restarted_ends_with_its_command(tmp_path):
    with running(RESTARTING, tmp_path, "a blank") as process:
        assert [process.stdout.readline(), process.stdout.readline()] == ["a blank\n"] * 2
        assert process.poll() is None
        process.terminate()
        assert process.stdout.read() == "terminated\n"


@pytest.mark.slow
def test_ctrl_c_lets_all_workers_drain(tmp_path):
    with running(WORKERS, tmp_path) as process:
        assert [process.stdout.readline(), process.stdout.readline()] == ["up\n"] * 2
        process.stdin.close()
        assert process.stdout.read().split() == ["drained"] * 2
        assert process.wait() == 0


@pytest.mark.parametrize(("limits", "raised"), [((256, -1), 10_240), ((256, 1000), 1000), ((20_000, -1), None)])
def test_on_macos_the_limit_of_open_files_rises_and_never_falls(limits, raised, monkeypatch):
    changes = {}
    resource = SimpleNamespace(
        RLIMIT_NOFILE="files", RLIM_INFINITY=-1, getrlimit=lambda _: limits, setrlimit=changes.__setitem__
    )
    monkeypatch.setitem(sys.modules, "resource", resource)
    monkeypatch.setattr(processes, "sys", SimpleNamespace(platform="darwin"))
    processes.allow_more_files()
    assert changes.get("files") == (raised and (raised, limits[1]))


def test_what_cannot_work_on_windows_says_so_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(system, "IS_WINDOWS", True)
    with pytest.raises(ConfigurationError, match="shards need Unix sockets"):
        carrier_of("process")
    with pytest.raises(ConfigurationError, match="a local etcd needs Linux or macOS"):
        LocalEtcd(tmp_path)
    with pytest.raises(ConfigurationError, match="a local PostgreSQL needs Linux or macOS"):
        LocalPostgres()
    with pytest.raises(ConfigurationError, match="the signal SIGNONE, which this system lacks"):
        posix_signal("SIGNONE")
