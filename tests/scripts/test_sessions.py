"""No test falls between the sessions of noxfile.py, whatever its markers are."""

import os
import re
import runpy
import shutil
import subprocess
import sys
from collections import Counter
from itertools import product
from pathlib import Path
from unittest import mock

import pytest

pytestmark = pytest.mark.timeout(300)  # a test starts pytest for each session

ROOT = Path(__file__).parents[2]
#: The sessions that .ci/run and .ci/full must call, besides `tests`, for each test to run once.
IN_GATE = ("short", "released")
IN_FULL = ("exhaustive", "upgrade")
#: Their tests take too long for every change.
ON_DEMAND = ("bench", "crash")

needs_bash = pytest.mark.skipif(os.name == "nt" or not shutil.which("bash"), reason="needs bash on a Unix")


@pytest.fixture
def sessions(monkeypatch):
    pytest.importorskip("nox")
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(os, "environ", os.environ.copy())  # noxfile.py sets variables
    monkeypatch.setattr("nox.registry._REGISTRY", {})
    monkeypatch.setattr(shutil, "which", lambda name: None)  # nothing is prepared for npm
    os.environ.pop("UV_CONSTRAINT", None)
    return runpy.run_path(str(ROOT / "noxfile.py"))


@pytest.fixture
def project(tmp_path):
    """A project with our settings of pytest, and no tests yet."""
    (tmp_path / "tests").mkdir()
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


def write_test(file, *markers):
    file.parent.mkdir(exist_ok=True)
    decorators = "".join(f"@pytest.mark.{marker}\n" for marker in markers if marker)
    file.write_text(f"import pytest\n{decorators}def test(): pass\n")


def collect(project, *arguments):
    command = [sys.executable, "-m", "pytest", *arguments, "--collect-only", "--quiet"]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


def chosen_files(project, *arguments):
    return re.findall(r"^tests/(\S+)\.py::test$", collect(project, *arguments).stdout, re.MULTILINE)


def pytest_arguments(function):
    """Return what a session gives to pytest to run its tests."""
    session = mock.Mock(posargs=[], env={})
    function(session)
    commands = [call.args for call in session.run.call_args_list]
    (command,) = (words for words in commands if words[0] == "pytest" and "--collect-only" not in words)
    return command[1:]


@pytest.mark.slow
def test_each_test_belongs_to_exactly_one_session(sessions, project):
    own = ("", "bench", "compat", "crash", "released", "upgrade")
    names = []
    kinds = (("", "quick"), ("", "smoke"), ("", "slow"), ("", "interop"))
    for markers in (*product(*kinds, own), *product(*kinds, ("", "upgrade"), ("gate",))):
        names.append("test_" + "_".join(markers))
        write_test(project / "tests" / f"{names[-1]}.py", *markers)

    runs = Counter()
    for name in ("tests", *IN_GATE, *IN_FULL, *ON_DEMAND):
        runs.update(chosen_files(project, *pytest_arguments(sessions[name])))

    assert runs == dict.fromkeys(names, 1)


def run_gate(folder, failing="nothing"):
    """Run .ci/run with a scripts/test that prints the names of its sessions, and fails for the session `failing`."""
    for name in (".ci", "scripts"):
        (folder / name).mkdir()
    shutil.copy(ROOT / ".ci/run", folder / ".ci")
    functions = 'actionlint() { :; }; use_faster_python_and_disk() { :; }; sessions() { ./scripts/test "$@"; }'
    (folder / ".ci/prepare.sh").write_text(functions)
    script = folder / "scripts/test"
    script.write_text(
        f"#!/bin/sh\nfor name in ${{*:-default}}; do echo $name; [ $name != {failing} ] || exit 1; done\n"
    )
    script.chmod(0o755)
    return subprocess.run(["bash", ".ci/run"], cwd=folder, capture_output=True, text=True, check=False)


@needs_bash
@pytest.mark.parametrize("failing", ["default", "pypy_short", "short", "newest_short"])
def test_the_gate_fails_with_any_session_and_shows_its_output(tmp_path, failing):
    gate = run_gate(tmp_path, failing)
    assert gate.returncode == 1
    assert failing in gate.stdout.split()


@needs_bash
def test_ci_calls_those_sessions(sessions, tmp_path):
    gate = run_gate(tmp_path)
    assert gate.returncode == 0
    assert gate.stdout.split().count("default") == 1
    assert f"tests-{sessions['RUNNING']}" in sessions["nox"].options.sessions
    in_gate = set(gate.stdout.split()) - {"default", "--version"}
    full = (ROOT / ".ci/full").read_text(encoding="utf-8")
    in_full = set(re.search(r"^parts=\((.*)\)", full, re.MULTILINE)[1].split())
    assert {*IN_GATE} <= in_gate <= sessions.keys()
    assert {*IN_FULL, "interop", "scenarios"} <= in_full <= sessions.keys()
    assert in_gate.isdisjoint(in_full)


@pytest.mark.usefixtures("sessions")
def test_uv_gets_the_lock_in_a_form_that_has_no_blanks():
    assert os.environ["UV_CONSTRAINT"] == (ROOT / "requirements-dev.txt").as_uri()


@pytest.mark.slow
def test_a_folder_has_the_markers_of_its_conftest_and_other_files_are_not_imported(project):
    write_test(project / "tests/marked/test_inside.py")
    (project / "tests/marked/conftest.py").write_text("import pytest\npytestmark = pytest.mark.plain\n")
    (project / "tests/test_outside.py").write_text("raise ImportError")
    assert chosen_files(project, "--files-with=plain", "-m", "plain") == ["marked/test_inside"]
    assert collect(project, "--files-with=plain").returncode == pytest.ExitCode.OK


@pytest.mark.slow
def test_a_marker_that_its_file_does_not_name_stops_the_run(project):
    (project / "tests/test_hidden.py").write_text("from pytest import mark\n@mark.quick\ndef test(): pass\n")
    done = collect(project)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_hidden.py::test: write `pytest.mark.quick` in its own file" in done.stderr
