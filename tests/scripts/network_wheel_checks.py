"""Checks an environment that has only the wheel of the network layer. `nox -s wheel` runs this program."""

import importlib
import inspect
import os
import pkgutil
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from importlib import metadata
from pathlib import Path

import orbit_lite
from orbit_lite.testing.ports import reserve

README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")


def example(heading):
    return re.search(rf"## {heading}\n.*?```python\n(.*?)```", README, re.DOTALL)[1]


@contextmanager
def with_free_ports():
    """Yield a function that gives an example free ports: any connection of another process may hold one of its own."""
    with ExitStack() as held:
        ports = {shown: held.enter_context(reserve()).port for shown in range(50051, 50060)}
        yield lambda program: re.sub(r"\b5005[1-9]\b", lambda shown: str(ports[int(shown[0])]), program)


def run(program):
    with with_free_ports() as on_free_ports:
        return subprocess.check_output([sys.executable, "-I", "-c", on_free_ports(program)], text=True).split()


def check_without_extras():
    assert {"click", "cronsim", "rich", "uvicorn"}.isdisjoint(found.name for found in metadata.distributions())
    check_examples()


def check_examples():
    assert metadata.version("orbit-lite") == f"{orbit_lite.__version__}+network"
    assert shutil.which("orbit-lite", path=os.path.dirname(sys.executable)) is None
    assert run(example("Serve and stream through a pool")) == ["1", "2", "3"]
    assert run(example("Replicate a command with Raft")) == ["b'hello'"]
    for statement in (
        "from orbit_lite import OrbitNode",
        "from orbit_lite import node",
        "from orbit_lite.node.node import OrbitNode",
        "from orbit_lite.services import ActorsService",
        "from orbit_lite.node.services.actors import peers",
        "from orbit_lite.testing import MemoryNode",
    ):
        try:
            exec(statement)  # noqa: S102
        except ImportError as error:
            assert "needs the full install" in str(error), statement  # noqa: PT017
        else:
            raise AssertionError(statement)
    assert not hasattr(orbit_lite, "no_such_name")


def check_with_pytest():
    with tempfile.TemporaryDirectory() as folder:
        tests = example("Test a property") + "def test_the_plugin(free_port): assert free_port\n"
        Path(folder, "test_readme.py").write_text(tests, encoding="utf-8")
        assert "2 passed" in subprocess.check_output([sys.executable, "-m", "pytest", "-q"], cwd=folder, text=True)
    for found in (orbit_lite.__spec__, *pkgutil.walk_packages(orbit_lite.__path__, "orbit_lite.")):
        # A program, the user of the extra `security`, and the users of uvicorn.
        if not found.name.endswith((".__main__", ".pyca", ".server.http1.connection", ".server.http1.port")):
            module = importlib.import_module(found.name)
            inspect.getmembers(module)
            for name in getattr(module, "__all__", ()):
                getattr(module, name)


if __name__ == "__main__":
    globals()[f"check_{sys.argv[1]}"]()
