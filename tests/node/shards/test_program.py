"""Users' programs on a node with shards."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections import Counter
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

import pytest

from orbit_lite import OrbitNode, actor
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.shards.program import Named, export, load
from tests import needs

pytestmark = needs.unix_sockets

LOCK = threading.Lock()

PROGRAM = """
import asyncio, os, signal, time
from orbit_lite import OrbitNode, actor

@actor("Killer")
class Killer:
    async def run(self) -> None:
        if self.context.shard:
            print("running", flush=True)
            os.kill(os.getppid(), signal.SIGKILL)
            time.sleep(100)

async def main():
    async with OrbitNode(port=0, shards=2, actors=[Killer]) as node:
        print(os.path.dirname(node.supervisor.listener.getsockname()), flush=True)
        for key in range(10):
            await node.actor(Killer, key).run()

if __name__ == "__main__":
    asyncio.run(main())
"""


@dataclass
class Limits:
    most: int


def run(folder: Path) -> subprocess.CompletedProcess[str]:
    """Return when all processes have ended that hold the program's stdout."""
    (folder / "app.py").write_text(PROGRAM)
    return subprocess.run([sys.executable, "app.py"], cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_a_class_of_the_script_runs_in_a_shard_that_ends_with_its_parent_even_if_it_blocks(tmp_path: Path) -> None:
    done = run(tmp_path)
    folder, said = done.stdout.splitlines()
    assert (done.returncode, said) == (-signal.SIGKILL, "running")
    assert not Path(folder).exists()


@pytest.mark.parametrize("line", ["asyncio.run(None)", "OrbitNode(data_dir=os.path.dirname(__file__) + '/a')"])
async def test_a_module_that_starts_the_program_is_told_what_to_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    (tmp_path / "unguarded.py").write_text(f"import asyncio, os; from orbit_lite import OrbitNode; {line}")
    monkeypatch.syspath_prepend(tmp_path)
    async with OrbitNode(port=0, data_dir=tmp_path / "a"):
        with pytest.raises(ConfigurationError, match=r'each shard imports .* below `if __name__ == "__main__":`'):
            load(Named("unguarded", "Actor"))


def test_a_replaced_shard_gets_the_data_as_it_was_registered() -> None:
    cache: dict[str, object] = {}
    exported = export(cache, "it")
    cache["lock"] = LOCK
    assert load(exported) == {}


@pytest.mark.parametrize("value", [{"hits": Counter()}, [HTTPStatus.OK]], ids=range(2))
def test_data_that_would_change_its_type_is_refused(value: object) -> None:
    with pytest.raises(ConfigurationError, match="it cannot reach"):
        export(value, "it")


@pytest.mark.parametrize("value", [{"a": [1, b"b"]}, Path("x"), Limits(3), Limits, run, LOCK], ids=range(6))
def test_data_is_copied_and_objects_at_the_top_level_travel_by_name(value: object) -> None:
    assert load(export(value, "it", __name__)) == value


@pytest.mark.parametrize("value", [threading.Lock(), lambda: None, LOCK.acquire], ids=range(3))
def test_any_other_object_is_refused(value: object) -> None:
    with pytest.raises(ConfigurationError, match=r"it cannot reach .* top level"):
        export(value, "it", __name__)


def test_a_name_that_the_import_does_not_define_is_explained() -> None:
    with pytest.raises(ConfigurationError, match="does not define mailer"):
        load(Named(__name__, "mailer"))


def test_a_local_class_is_refused_and_not_hosted() -> None:
    node = OrbitNode(shards=2)
    with pytest.raises(ConfigurationError, match="actor class Local cannot reach"):

        @node.register
        @actor("Local")
        class Local: ...

    assert not node.registry.types
