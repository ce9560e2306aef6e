"""`nox` checks the code, and tries the tests, the demo and the wheel on CPython and on PyPy."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

import nox

#: orbit-lite's folder or wheel. In a copy of this project, change the default or set the variable.
LIBRARY = os.path.abspath(os.environ.get("NOTES_LIBRARY", "../../.."))

nox.options.default_venv_backend = "uv|virtualenv"
nox.options.error_on_missing_interpreters = True


@nox.session
def generate(session: nox.Session) -> None:
    """Generate notes_proto. protoc's wheel needs CPython, but the classes run on PyPy, too."""
    session.install(f"{LIBRARY}[generate]")
    session.run("orbit-lite", "generate", "--unset", "none", "-o", "notes_proto", "notes.proto")


@nox.session(requires=["generate"])
def lint(session: nox.Session) -> None:
    """Check ruff's rules and its format."""
    session.install("ruff")
    session.run("ruff", "check")
    session.run("ruff", "format", "--check")


@nox.session(requires=["generate"])
def types(session: nox.Session) -> None:
    """Check the types with mypy."""
    session.install(f"{LIBRARY}[testing]", "mypy", "nox", "pytest", "pytest-asyncio")
    session.run("mypy")


@nox.session(requires=["generate"])
def cpython(session: nox.Session) -> None:
    """Run the tests and the demo on the Python that runs nox."""
    run_tests_and_demo(session)


@nox.session(python="pypy3.11", requires=["generate"])
def pypy(session: nox.Session) -> None:
    """Run the tests and the demo on PyPy."""
    run_tests_and_demo(session)


@nox.session(requires=["generate"])
def wheel(session: nox.Session) -> None:
    """Build the wheel, install it outside this folder, and call it by reflection."""
    build_and_call_wheel(session)


@nox.session(python="pypy3.11", requires=["generate"])
def wheel_pypy(session: nox.Session) -> None:
    """Do the same on PyPy."""
    build_and_call_wheel(session)


def run_tests_and_demo(session: nox.Session) -> None:
    session.install(f"{LIBRARY}[testing]", "pytest", "pytest-asyncio")
    session.run("python", "demo.py")
    session.run("pytest", "-q")


def build_and_call_wheel(session: nox.Session) -> None:
    session.install("uv")
    dist = Path(session.create_tmp(), "dist").resolve()
    # uv builds the wheel from the sdist, and so tests both.
    session.run("uv", "build", "--clear", "--out-dir", dist)
    [built] = dist.glob("*.whl")
    # In this folder, Python would find the modules that the wheel lacks.
    with tempfile.TemporaryDirectory() as folder, session.chdir(folder):
        session.run("uv", "venv", "--python", Path(session.bin, "python"), "venv")
        session.run("uv", "pip", "install", "--quiet", "--python", "venv", LIBRARY, built)
        python = Path(folder, "venv", "Scripts" if os.name == "nt" else "bin", "python")
        session.run(python, "-c", "import client", external=True)
        call_by_reflection(session, [str(python), "-m", "orbit_lite"])


def call_by_reflection(session: nox.Session, orbit_lite: list[str]) -> None:
    serve = [*orbit_lite, "run", "server:Notes", "--grpc-port=0", "--json", "--log-level=warning"]
    with subprocess.Popen(serve, stdout=subprocess.PIPE) as server:
        try:
            if server.stdout is None or not (started := server.stdout.readline()):
                session.error("the installed server did not start")
            address = f"127.0.0.1:{json.loads(started)['port']}"
            call = ["call", address, "notes.Notes/Get", "-d", '{"id": 1}']
            session.run(*orbit_lite, *call, external=True)
        finally:
            server.terminate()
