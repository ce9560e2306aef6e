"""Two threads can use any two public names for the first time at once.

Python locks a submodule before it imports the submodule's package. If the package's `__init__` imports submodules, too,
two threads can each hold the lock that the other needs. So a package offers its names by `_base.lazy`, or else all
modules outside of it import the package itself first.
"""

import re
from pathlib import Path

import pytest

import orbit_lite
from orbit_lite._base.exports import EXPORTS
from tests.helpers.programs import run_python

ROOT = Path(orbit_lite.__file__).parent
#: An import that runs with its module.
IMPORT = re.compile(r"(?:^from |^import )(orbit_lite\.[\w.]+)\s", re.MULTILINE)

PROGRAM = """
import functools, sys, threading
from concurrent.futures import ThreadPoolExecutor
import orbit_lite

def use(name):
    together.wait()
    return functools.reduce(getattr, name.split("."), orbit_lite)

names = sys.argv[1:]
together = threading.Barrier(len(names))
sys.setswitchinterval(0.0002)
with ThreadPoolExecutor(len(names)) as threads:
    list(threads.map(use, names))
"""


def test_no_module_enters_a_package_that_imports_its_submodules_through_a_submodule():
    imports = {
        ".".join(path.relative_to(ROOT.parent).with_suffix("").parts): IMPORT.findall(path.read_text(encoding="utf-8"))
        for path in ROOT.rglob("*.py")
    }
    for package, homes in EXPORTS.items():
        imports[f"{package}.__init__"] += homes
    faults = []
    for path in ROOT.glob("*/**/__init__.py"):
        package = ".".join(path.parent.relative_to(ROOT.parent).parts)
        if not re.search(rf"^(from|import) {package}\b", path.read_text(encoding="utf-8"), re.MULTILINE):
            continue
        for module, imported in imports.items():
            first = next((name for name in imported if f"{name}.".startswith(f"{package}.")), package)
            if first != package and not module.startswith(f"{package}."):
                faults.append(f"{module} imports {first} before {package}")
    assert faults == []


def test_each_module_enters_grpclib_through_the_same_submodule_as_betterproto():
    """grpclib's `__init__` imports `const` and `exceptions`. Threads that all begin with `const` take turns."""
    entry = re.compile(r"^(?:from|import) (grpclib(?:\.const|\.exceptions)?)\s", re.MULTILINE)
    found = {path: entry.search(path.read_text(encoding="utf-8")) for path in ROOT.rglob("*.py")}
    assert [path for path, first in found.items() if first and first[1] != "grpclib.const"] == []


@pytest.mark.slow
@pytest.mark.pypy
@pytest.mark.parametrize(
    "names",
    [
        "rpc.AsgiServer rpc.Server",
        "Channel BlockingChannel http2.Http2Config codec.Message telemetry.Sample grpcio.server etcd.Etcd",
        "OrbitNode OrbitClient node.NodeConfig testing.MemoryNode testing.simulation.Simulation transactions.Resource",
    ],
)
def test_threads_that_begin_together_all_get_their_names(names):
    run_python("-c", PROGRAM, *names.split(), timeout=150)
