"""The plugin in a project of a user, in a pytest of its own."""

from __future__ import annotations

import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.helpers.programs import run_python

PROJECT = """
    import asyncio, socket
    from dataclasses import dataclass
    from orbit_lite import actor
    from orbit_lite.testing import virtual_time

    @dataclass
    class Count:
        value: int = 0

    @actor("Counter")
    class Counter:
        state: Count
        async def add(self) -> int:
            self.state.value += 1
            return self.state.value

    @virtual_time
    async def test_a_node(orbit_node):
        orbit_node.register(Counter)
        await asyncio.sleep(86_400)
        assert await orbit_node.actor(Counter, "a").add() == 1

    @virtual_time
    async def test_a_cluster(orbit_cluster):
        orbit_cluster.register(Counter)
        await orbit_cluster.actor(Counter, "a").add()
        orbit_cluster.kill("n1")
        assert await orbit_cluster.actor(Counter, "a").add() == 2

    def test_a_port(free_port):
        socket.create_server(("127.0.0.1", free_port)).close()
"""

#: Other plugins of this environment, which a user need not have.
_ALONE = ["-p", "no:asyncio", "-p", "no:hypothesispytest"]


def run(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    arguments = [*options, "-m", "pytest", "-q", "-p", "no:cacheprovider", *_ALONE, str(folder)]
    return run_python(*arguments, status=None, cwd=folder)


@pytest.mark.slow
def test_the_fixtures_work_without_any_setting_and_without_hypothesis(tmp_path: Path) -> None:
    (tmp_path / "test_mine.py").write_text(textwrap.dedent(PROJECT), "utf-8")
    (tmp_path / "conftest.py").write_text("import sys\nsys.modules['hypothesis'] = None\n", "utf-8")
    told = run(tmp_path, "-Werror")
    assert "3 passed" in told.stdout, told.stdout + told.stderr


@pytest.mark.slow
def test_a_run_that_uses_none_of_it_loads_none_of_it(tmp_path: Path) -> None:
    test = """
        import sys
        def test_nothing():
            assert "orbit_lite.testing.plugin" in sys.modules
            loaded = {name for name in sys.modules if name.startswith("orbit_lite")}
            names = "exports", "lazy", "lazy_imports", "left_out", "runtime", "runtime.import_hooks"
            finders = {"orbit_lite._base", *(f"orbit_lite._base.{name}" for name in names)}
            assert loaded == {"orbit_lite", *finders, "orbit_lite.testing", "orbit_lite.testing.plugin"}
    """
    (tmp_path / "test_mine.py").write_text(textwrap.dedent(test), "utf-8")
    told = run(tmp_path)
    assert "1 passed" in told.stdout, told.stdout + told.stderr
