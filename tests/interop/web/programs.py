"""Starts web servers, and runs Python in Chromium."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
EXAMPLE = ROOT / "docs/examples/fractal"
#: Each server's options, given the descriptor of a socket that listens.
SERVERS = {"uvicorn": "--fd {} --log-level warning", "hypercorn": "--bind fd://{} --workers 0 --log-level warning"}


def run_python(folder, *arguments):
    subprocess.run([sys.executable, *arguments], cwd=folder, check=True)


def generate(folder, proto):
    run_python(folder, "-m", "orbit_lite", "generate", "-I", proto.parent, "-o", f"{proto.stem}_proto", proto)


def prepare_pyodide(folder, wheels):
    """Write what start_python.js loads: the network layer's wheel, an index of `wheels`, and the probe's classes."""
    shutil.copy(HERE / "start_python.js", folder)
    generate(folder, HERE / "probe.proto")
    shutil.make_archive(folder / "packages", "zip", folder, "probe_proto")
    run_python(folder, ROOT / "scripts/network_wheel.py", ".")
    paths = {"orbit-lite": next(folder.glob("*.whl")).name}
    for wheel in wheels.iterdir():
        project = wheel.name.partition("-")[0].replace("_", "-")
        paths[project] = f"index/{project}/{wheel.name}"
        page = folder / "index" / project / "index.html"
        page.parent.mkdir(parents=True)
        page.write_text(f'<a href="/{paths[project]}">{wheel.name}</a>', encoding="utf-8")
        shutil.copy(wheel, page.parent)
    (folder / "wheels.json").write_text(json.dumps(paths), encoding="utf-8")


@contextmanager
def serving(server, application, folder, **variables):
    """Run an ASGI server, and yield its port, which listens at once."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        port = listener.getsockname()[1]
        command = [sys.executable, "-m", server, application, *SERVERS[server].format(listener.fileno()).split()]
        process = subprocess.Popen(command, cwd=folder, env=os.environ | variables, pass_fds=[listener.fileno()])
    try:
        yield port
    finally:
        process.kill()
        process.wait()
