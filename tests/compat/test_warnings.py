"""Old forms cost a program nothing unless it uses them, and each has a test."""

import importlib
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import orbit_lite.rpc
from orbit_lite._compat import table
from orbit_lite._compat.relocated import RELOCATED

HERE = Path(__file__).parent
TESTS = "\n".join(file.read_text(encoding="utf-8") for file in HERE.glob("test_*.py"))

NEW_PROGRAM = """
import asyncio, sys
from orbit_lite import OrbitClient, OrbitNode, actor

@actor("Echo")
class Echo:
    async def say(self, text: str) -> str:
        return text

async def main():
    async with OrbitNode(port=0, data_dir="data", actors=[Echo]) as node, OrbitClient(node.url) as client:
        assert await client.actor(Echo, "a").say("x") == "x"

asyncio.run(main())
print(*sorted(name for name in sys.modules if "orbit_lite._compat" in name))
from orbit_lite.actors import *
from orbit_lite.directory import *
from orbit_lite.services import *
"""


def test_a_new_program_gets_no_warning_and_loads_no_old_code(tmp_path):
    command = [sys.executable, "-W", "error::DeprecationWarning:__main__", "-c", NEW_PROGRAM]
    outcome = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (outcome.stdout, outcome.stderr) == (
        "orbit_lite._compat orbit_lite._compat.old_calls orbit_lite._compat.relocated orbit_lite._compat.table\n",
        "",
    )


def test_restoring_old_forms_imports_nothing():
    program = (
        "import sys; from orbit_lite import _compat; restore = _compat.restore\n"
        "def watched(name): before = set(sys.modules); restore(name); assert set(sys.modules) == before, name\n"
        "_compat.restore = watched; import orbit_lite.node, orbit_lite.testing.simulation"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_an_old_program_gets_one_warning_with_its_line_and_the_new_way(tmp_path):
    (tmp_path / "old.py").write_text("import sys\nfrom orbit_lite.raft import Sample\n")
    outcome = subprocess.run([sys.executable, "-W", "always", "old.py"], cwd=tmp_path, capture_output=True, text=True)
    assert outcome.stderr.splitlines()[::2] == [
        f"{tmp_path / 'old.py'}:2: DeprecationWarning: orbit_lite.raft.Sample is deprecated: import it from "
        "orbit_lite.telemetry"
    ]


def test_modules_that_have_moved_give_the_names_of_their_package(deprecated):
    with deprecated("orbit_lite.rpc.retry.RetryPolicy is deprecated: import it from orbit_lite.rpc"):
        from orbit_lite.directory.static import StaticNodeResolver
        from orbit_lite.node.client import OrbitClient
        from orbit_lite.rpc.retry import RetryPolicy
    assert (OrbitClient, RetryPolicy) == (orbit_lite.OrbitClient, orbit_lite.rpc.RetryPolicy)
    assert StaticNodeResolver({}).hosts_of("Any") == ()
    for package, names in table.MODULES.items():
        path = f"orbit_lite.{'testing.' * (package == 'simulation')}{package}"
        offered = importlib.import_module(path).__all__
        for module in (importlib.import_module(f"{path}.{name}") for name in names.split()):
            assert all(hasattr(module, name) for name in offered)
    with pytest.raises(ImportError):
        from orbit_lite.rpc.retry import Nonsense  # noqa: F401
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("orbit_lite.rpc.nonsense")


def test_each_old_name_is_in_a_test():
    source = "".join(file.read_text(encoding="utf-8") for file in Path(orbit_lite.__file__).parent.rglob("*.py"))
    words = re.findall(r"@(?:_compat.deprecated|old_calls).*\n(?:@.*\n)? *(?:async def|def|class) (\w+)", source)
    words += re.findall(r"(\w+) = _compat.Moved", source)
    words += [name for names in table.NAMES.values() for name in names]
    assert {"bound", "remember_peer", "peer_name", "StreamConfig"} <= set(words)
    assert {word for word in words if not word.startswith("__") and not re.search(rf"\b{word}\b", TESTS)} == set()


def test_each_call_that_no_signature_can_show_names_its_test():
    exceptions = tomllib.loads((HERE.parent / "release/surface/exceptions.toml").read_text(encoding="utf-8"))
    assert exceptions.keys() == {"gone", "works"}
    assert all(exceptions["gone"].values())
    for reason in exceptions["works"].values():
        assert f"def {reason.split()[-1]}(" in TESTS, reason


@pytest.mark.parametrize("old", RELOCATED)
def test_a_module_that_has_moved_gives_the_same_objects_under_its_old_path(old: str) -> None:
    new = importlib.import_module(f"orbit_lite.{RELOCATED[old]}")
    sys.modules.pop(f"orbit_lite.{old}", None)
    with pytest.warns(DeprecationWarning, match="is deprecated: its code is in") as warned:
        module = importlib.import_module(f"orbit_lite.{old}")
    assert warned[-1].filename == __file__
    assert module is new or all(getattr(module, name) is value for name, value in vars(new).items() if name[0] != "_")
