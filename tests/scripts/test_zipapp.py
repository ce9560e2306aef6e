"""orbit-lite.pyz runs on every Python of this machine. `nox -s package` builds it, and then runs this file."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pypy
import pytest

PROGRAM = os.environ.get("ORBIT_ZIPAPP", "")
GREETER = """
from orbit_lite import actor

@actor("Greeter")
class Greeter:
    async def greet(self, name: str) -> str:
        return f"Hello, {name}!"
"""

pytestmark = [
    pytest.mark.skipif(not PROGRAM, reason="ORBIT_ZIPAPP names no program to test: `nox -s package` does"),
    pytest.mark.timeout(300),
    pytest.mark.repeated(by="package"),
]


@pytest.fixture(params=["python3", "python3.11", "python3.12", "python3.13", "python3.14", "pypy3.11"])
def python(request: pytest.FixtureRequest) -> str:
    """An interpreter outside of all virtual environments."""
    name: str = request.param
    if name.startswith("pypy"):
        try:
            return pypy.find() or str(pypy.unpacked(pypy.FOLDER))
        except pypy.Unavailable as reason:
            pytest.skip(f"no PyPy: {reason}")
    folders = [folder for folder in os.get_exec_path() if not Path(folder).with_name("pyvenv.cfg").exists()]
    found = shutil.which(name, path=os.pathsep.join(folders))
    # Ask for the real path: a shim of pyenv does not work in another environment.
    ask = "import sys; assert sys.version_info >= (3, 11); print(sys.executable, end='')"
    if found is None or not (path := subprocess.run([found, "-c", ask], capture_output=True, text=True).stdout):
        pytest.skip(f"no {name} here, or it is too old")
    return path


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    """The one of a user who has never run the program."""
    return {"PATH": os.defpath, "HOME": str(tmp_path)}


@pytest.fixture
def node(python: str, environment: dict[str, str], tmp_path: Path) -> Iterator[dict[str, Any]]:
    (tmp_path / "greeter.py").write_text(GREETER)
    arguments = ("serve", "--json", "--grpc-port=0", "--http-port=0", "--data-dir=data", "--actors=greeter")
    process = subprocess.Popen(
        [python, PROGRAM, *arguments], cwd=tmp_path, env=environment, text=True, stdout=subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        yield json.loads(process.stdout.readline())
        process.terminate()
        assert process.wait() == 0
    finally:
        process.kill()
        process.communicate()


def test_it_runs_a_node_and_talks_to_it(node: dict[str, Any], python: str, environment: dict[str, str]) -> None:
    def run(*arguments: str) -> str:
        command = [python, PROGRAM, *arguments, "--endpoint", node["url"]]
        return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout

    assert "serving" in run("health").lower()
    assert json.loads(run("invoke", "Greeter", "one", "greet", "Ada")) == "Hello, Ada!"
