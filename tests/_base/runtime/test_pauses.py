"""How a node gets short pauses on PyPy, by a setting that the interpreter reads when it starts, and few on CPython."""

from __future__ import annotations

import gc
import os
import sys
from types import SimpleNamespace

import pytest

from orbit_lite._base.runtime.pauses import compile_early, limit_pauses
from tests.helpers.programs import run_python

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot replace a process")
SETTING = "PYPY_GC_INCREMENT_STEP"


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[tuple[list[str], str]]:
    """The commands that replaced this process, each with the setting that it got."""
    found: list[tuple[list[str], str]] = []
    monkeypatch.setattr(os, "execve", lambda _, command, variables: found.append((command, variables[SETTING])))
    monkeypatch.setattr(sys, "orig_argv", ["python", "-X", "dev", "-m", "orbit_lite", "serve"])
    monkeypatch.setattr(sys, "implementation", SimpleNamespace(name="pypy"))
    monkeypatch.delenv(SETTING, raising=False)
    return found


def test_the_same_command_starts_anew_with_small_steps(started: list[tuple[list[str], str]]) -> None:
    limit_pauses()
    assert started == [([sys.executable, "-X", "dev", "-m", "orbit_lite", "serve"], "1MB")]


def test_a_setting_of_the_user_stays(started: list[tuple[list[str], str]], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SETTING, "8MB")
    limit_pauses()
    assert started == []


@pytest.mark.skipif(sys.implementation.name != "pypy", reason="only PyPy has a nursery")
@pytest.mark.parametrize(("given", "size"), [({}, "16.0MB"), ({"PYPY_GC_NURSERY": "2MB"}, "2.0MB")])
def test_the_nursery_is_large_unless_the_user_has_set_it(given: dict[str, str], size: str) -> None:
    code = (
        "from orbit_lite._base.runtime.pauses import *; import gc; limit_pauses(); print(gc.get_stats().nursery_size)"
    )
    others = {name: value for name, value in os.environ.items() if not name.startswith("PYPY_GC")}
    assert run_python("-c", code, env=others | given).stdout.strip() == size


@pytest.mark.usefixtures("started")
@pytest.mark.parametrize("options", [[], ["--jit", "off"]])
def test_pypy_compiles_early_unless_the_user_has_set_up_its_compiler(
    options: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    settings: list[str] = []
    monkeypatch.setitem(sys.modules, "pypyjit", SimpleNamespace(set_param=settings.append))
    monkeypatch.setattr(sys, "orig_argv", ["pypy", *options, "-m", "orbit_lite", "serve"])
    compile_early()
    assert ["decay=0" in setting for setting in settings] == ([] if options else [True])


@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only CPython has thresholds")
def test_cpython_collects_less_often(started: list[tuple[list[str], str]], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "implementation", SimpleNamespace(name="cpython"))
    before = gc.get_threshold()
    try:
        limit_pauses()
        assert gc.get_threshold()[0] == 20_000
    finally:
        gc.set_threshold(*before)
    assert started == []
