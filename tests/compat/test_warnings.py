"""Old forms cost a program nothing unless it uses them, and each has a test."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import orbit_lite.rpc
from orbit_lite._compat.relocated import MOVED_NAMES, old_places

HERE = Path(__file__).parent
TESTS = "\n".join(file.read_text(encoding="utf-8") for file in HERE.glob("test_*.py"))

NEW_PROGRAM = """
import asyncio, re, sys
from orbit_lite import OrbitClient, OrbitNode, actor

@actor("Echo")
class Echo:
    async def say(self, text: str) -> str:
        return text

async def main():
    async with OrbitNode(port=0, data_dir="data", actors=[Echo]) as node, OrbitClient(node.url) as client:
        assert await client.actor(Echo, "a").say("x") == "x"

asyncio.run(main())
print(*sorted(name for name in sys.modules if re.match(r"orbit_lite.*[.]_?(compat|old_)", name)))
from orbit_lite.actors import *
from orbit_lite.directory import *
from orbit_lite.services import *
"""


def test_a_new_program_gets_no_warning_and_loads_no_old_code(tmp_path):
    command = [sys.executable, "-W", "error::DeprecationWarning:__main__", "-c", NEW_PROGRAM]
    outcome = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert (outcome.stdout, outcome.stderr) == (
        "orbit_lite._admin.status.old_forms "  # every `status` fills the fields that old clients read
        "orbit_lite._compat orbit_lite._compat.old_calls orbit_lite._compat.paths orbit_lite._compat.relocated "
        "orbit_lite._values.messages.old_forms\n",  # it decides the form of each saved message
        "",
    )


def test_an_old_program_gets_one_warning_with_its_line_and_the_new_way(tmp_path):
    (tmp_path / "old.py").write_text("import sys\nfrom orbit_lite.rpc.retry import RetryPolicy\n")
    outcome = subprocess.run([sys.executable, "-W", "always", "old.py"], cwd=tmp_path, capture_output=True, text=True)
    assert outcome.stderr.splitlines()[::2] == [
        f"{tmp_path / 'old.py'}:2: DeprecationWarning: the module orbit_lite.rpc.retry is deprecated: its code is in "
        "orbit_lite.rpc.client.retry. Import public names from their packages"
    ]


def test_each_old_name_is_in_a_test():
    source = "".join(file.read_text(encoding="utf-8") for file in Path(orbit_lite.__file__).parent.rglob("*.py"))
    words = re.findall(r"@(?:_compat.deprecated|old_calls).*\n(?:@.*\n)? *(?:async def|def|class) (\w+)", source)
    words += re.findall(r"(\w+) = _compat.Moved", source)
    words += [name for package in MOVED_NAMES if "." not in package for name in old_places(package)]
    assert {"bound", "remember_peer", "peer_name", "StreamConfig"} <= set(words)
    assert {word for word in words if not word.startswith("__") and not re.search(rf"\b{word}\b", TESTS)} == set()


def test_each_call_that_no_signature_can_show_names_its_test():
    exceptions = tomllib.loads((HERE.parent / "release/surface/exceptions.toml").read_text(encoding="utf-8"))
    assert exceptions.keys() == {"gone", "works"}
    assert all(exceptions["gone"].values())
    for reason in exceptions["works"].values():
        assert f"def {reason.split()[-1]}(" in TESTS, reason
