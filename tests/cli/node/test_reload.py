"""serve --reload: the node follows the program's files, and keeps its data."""

import json
import os
import sys
from types import ModuleType

import pytest

from orbit_lite import BlockingClient
from orbit_lite._base.runtime.reload import ProgramFiles

COUNTER = """
from dataclasses import dataclass
from orbit_lite import actor
import step

@dataclass
class Count:
    value: int = 0

@actor("Counter")
class Counter:
    state: Count
    async def add(self) -> int:
        self.state.value += step.SIZE
        return self.state.value
"""


@pytest.mark.slow
@pytest.mark.skipif(os.name != "posix", reason="Windows cannot replace a process")
def test_the_node_restarts_with_its_data_and_outlives_a_syntax_error(start, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "counter.py").write_text(COUNTER)
    (step := tmp_path / "step.py").write_text("SIZE = 1")
    process = start("serve", "--no-config", "-p", "0", "--actors", "counter", "--reload", "--json", "-l", "error")

    def add():
        ready = json.loads(process.stdout.readline())
        assert (ready["event"], ready["pid"]) == ("ready", process.pid)
        with BlockingClient(ready["url"], request_timeout=60) as orbit:
            return orbit.actor("Counter", "a").invoke("add")

    assert add() == 1
    step.write_text("SIZE = (")
    assert any("starts again when" in line for line in process.stderr)
    step.write_text("SIZE = 5")
    assert add() == 6
    process.terminate()
    assert process.wait(timeout=60) == 0


def test_only_the_programs_own_files_count_and_after_a_failure_their_neighbours(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    own, installed, unused = files = [tmp_path / name for name in ("own.py", "site-packages/other.py", "unused.py")]
    for file in files:
        file.touch()
        os.utime(file, (1, 1))
    for file in (own, installed):
        monkeypatch.setitem(sys.modules, f"reloaded_{file.stem}", module := ModuleType(file.stem))
        module.__file__ = str(file)
    watched = ProgramFiles()

    def changed():
        return [file for file in watched.changed() if file.startswith(str(tmp_path))]

    assert changed() == []
    for file in files:
        file.write_text("x")
    assert (changed(), changed()) == ([str(own)], [])
    watched.add_failure(SyntaxError("bad", (str(own), 1, 1, "")))
    changed()
    unused.write_text("xx")
    own.unlink()
    assert changed() == [str(own), str(unused)]
