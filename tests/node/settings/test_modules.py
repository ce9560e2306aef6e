"""Users' modules with actors: the actors that a node finds in them, and the errors that their authors see."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.node.setup import load_actors

Write = Callable[[str], str]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Write a module; returns its name."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "modules", dict(sys.modules))

    def write(code: str) -> str:
        (tmp_path / "my_actors.py").write_text(code, encoding="utf-8")
        return "my_actors"

    return write


def test_the_decorated_classes_of_a_module_are_its_actors(write: Write) -> None:
    code = (
        "from orbit_lite import actor\n@actor('One')\nclass One: ...\n@actor('Two')\nclass Two: ...\nclass Other: ...\n"
    )
    assert [cls.__name__ for cls in load_actors(write(code))] == ["One", "Two"]


@pytest.mark.parametrize(
    ("code", "error", "line"),
    [
        ("import actor\n", "ModuleNotFoundError: No module named 'actor'", "line 1: import actor"),
        ("\n\n@actr('A')\nclass A: ...\n", "NameError: name 'actr' is not defined", "line 3: @actr('A')"),
        ("x = 1\ndef f(:\n", "SyntaxError: ", "line 2: def f(:"),
        ("int('x')\n", "ValueError: invalid literal", "line 1: int('x')"),
        ("raise SystemExit(3)\n", "SystemExit: 3", "line 1: raise SystemExit(3)"),
    ],
)
def test_a_module_that_fails_shows_its_error_and_where(write: Write, code: str, error: str, line: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        load_actors(write(code))
    message = caught.value.message
    assert f"actor module 'my_actors' failed: {error}" in message
    assert f"my_actors.py, {line})" in message


async def test_a_program_that_starts_itself_when_imported_is_told_what_to_do(write: Write) -> None:
    with pytest.raises(ConfigurationError, match=r'below `if __name__ == "__main__":`.*line 3: asyncio\.run\(None\)'):
        load_actors(write("import asyncio\n\nasyncio.run(None)\n"))


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("no_such_module", r"'no_such_module' was not found: looked in .+, on PYTHONPATH"),
        ("no_such.module", r"'no_such\.module' was not found"),
        ("json.nothing", r"'json\.nothing' was not found"),
        ("my_actors.py", r"'my_actors\.py': write the module's name"),
        ("json", "has no actor: decorate a class"),
    ],
)
def test_a_name_without_actors_behind_it_is_refused(name: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        load_actors(name)
