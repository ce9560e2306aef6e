"""No test falls between the checks, whatever its markers are, and docs/contributing/checks.md describes each check."""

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

from tests.helpers.programs import run_python

pytestmark = pytest.mark.timeout(300)  # a test starts pytest for each session

ROOT = Path(__file__).parents[2]
#: The sessions that .ci/run and .ci/full must call, besides `tests`, for each test to run once.
IN_GATE = ("short",)
IN_FULL = ("exhaustive", "upgrade")
#: Their tests take too long for every change.
ON_DEMAND = ("bench", "crash")
PAGE = "docs/contributing/checks.md"

needs_bash = pytest.mark.skipif(os.name == "nt" or not shutil.which("bash"), reason="needs bash on a Unix")


@pytest.fixture
def sessions(monkeypatch):
    pytest.importorskip("nox")
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(os, "environ", os.environ.copy())  # noxfile.py sets variables
    monkeypatch.setattr("nox.registry._REGISTRY", {})
    monkeypatch.setattr(shutil, "which", lambda name: None)  # nothing is prepared for npm
    os.environ.pop("UV_CONSTRAINT", None)
    monkeypatch.setattr(sys, "path", sys.path.copy())  # noxfile.py adds .ci/
    monkeypatch.setattr(sys, "argv", ["nox", "--list"])  # so it leaves the other file to this fixture
    return runpy.run_path(str(ROOT / "noxfile.py")) | runpy.run_path(str(ROOT / ".ci/checks.py"))


@pytest.fixture
def project(tmp_path):
    """A project with our settings of pytest, and no tests yet."""
    (tmp_path / "tests").mkdir()
    for name in ("pyproject.toml", "tests/conftest.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


def write_test(file, *markers, name="test"):
    file.parent.mkdir(exist_ok=True)
    decorators = "".join(f"@pytest.mark.{marker}\n" for marker in markers if marker)
    file.write_text(f"import pytest\n{decorators}def {name}(): pass\n")


def collect(project, *arguments):
    return run_python("-m", "pytest", *arguments, "--collect-only", "--quiet", status=None, cwd=project)


def chosen_files(project, *arguments):
    return re.findall(r"^tests/(\S+)\.py::test\w*$", collect(project, *arguments).stdout, re.MULTILINE)


def pytest_arguments(function):
    """Return what a step gives to pytest to run its tests."""
    session = mock.Mock(posargs=[], env={})
    function(session)
    commands = [call.args for call in session.run.call_args_list]
    (command,) = (words for words in commands if words[0] == "pytest" and "--collect-only" not in words)
    return command[1:]


@pytest.mark.slow
def test_each_test_belongs_to_exactly_one_session(sessions, project):
    names = []
    kinds = (("", "quick"), ("", "slow"), ("", "server"))
    for markers in (*product(*kinds, ("", *ON_DEMAND, "upgrade")), *product(*kinds, ("", "upgrade"), ("gate",))):
        names.append("scripts/test_" + "_".join(markers))
        write_test(project / f"tests/{names[-1]}.py", *markers)

    runs = Counter(chosen_files(project, *pytest_arguments(sessions["tests"])))
    for name in (*IN_GATE, *IN_FULL, *ON_DEMAND):
        runs.update(chosen_files(project, *pytest_arguments(sessions["CHECKS"][name][0])))

    assert runs == dict.fromkeys(names, 1)


def source_of_checks():
    return "".join(file.read_text(encoding="utf-8") for file in (ROOT / "noxfile.py", *ROOT.glob(".ci/*.py")))


def table_of_checks():
    """Return when each check runs, as the page says it."""
    page = (ROOT / PAGE).read_text(encoding="utf-8")
    return dict(re.findall(r"^\| `(\w+)` \| (\w[^|\n]*) \| \S[^|\n]* \| \S[^|\n]* \|$", page, re.MULTILINE))


def test_the_checks_name_no_test_file():
    advice = 'name a folder in .ci/checks.py, or give the file `pytest.mark.repeated(by="CHECK")`'
    assert re.findall(r"\btest_[\w*]*\.py| -k ", source_of_checks()) == [], advice


def test_the_folders_that_checks_name_exist():
    source = source_of_checks()
    lists = re.findall(r"""\bfolders\(["']+([^"']+)""", source)
    named = [f"tests/{name}" for names in lists for name in names.split()] + re.findall(r"\btests/[a-z0-9_/.]+", source)
    assert lists
    assert [path for path in named if not (ROOT / path).exists()] == [], "correct these paths in .ci/checks.py"


def test_each_marker_repeated_names_a_check_that_looks_for_it(sessions):
    texts = (file.read_text(encoding="utf-8") for file in ROOT.glob("tests/**/*.py") if file != Path(__file__))
    marked = {name for text in texts for name in re.findall(r'mark\.repeated\(by="(\w+)"', text)}
    sought = set(re.findall(r"--repeated-by=(\w+)", source_of_checks()))
    assert marked == sought, "each `repeated(by=CHECK)` needs `--repeated-by=CHECK` in .ci/checks.py, and the reverse"
    assert sought <= sessions["CHECKS"].keys(), "give `--repeated-by` the name of its check in .ci/checks.py"


def test_the_page_has_a_row_for_each_of_at_most_thirty_checks(sessions):
    registered = sessions["nox"].registry.get()
    assert table_of_checks().keys() == registered.keys(), f"give each check one row with four cells in {PAGE}"
    named_again = [name for name, session in registered.items() if session.tags or hasattr(session, "parametrize")]
    assert named_again == [], "give a check one name: make each variant a step of it"
    assert len(registered) <= 30, "make the new check a step of an existing one, in CHECKS of .ci/checks.py"


@pytest.mark.slow
def test_texts_name_only_checks_that_exist():
    known = table_of_checks()
    patterns = ("*.md", "*.toml", ".github/**/*.yml", "docs/**/*.md", "scripts/**/*.py", "tests/**/*.py")
    wrong = [
        f"{file.relative_to(ROOT)}: {option} {name}"
        for pattern in patterns
        for file in ROOT.glob(pattern)
        for option, name in re.findall(r"(?:nox|scripts/test) (-[st]) ([a-z][\w.-]*\w)", file.read_text("utf-8"))
        if file.name != "CHANGELOG.md" and (option != "-s" or name not in known)
    ]
    assert wrong == [], f"write `-s NAME` there, with a name from {PAGE}"


def test_each_step_runs_in_an_empty_environment_also_after_a_failure_or_a_skip(sessions):
    session = mock.Mock(env={"KEPT": "1"})
    session.error.side_effect = SystemExit
    seen = []

    def step(error):
        def run(session):
            seen.append((dict(session.env), session.virtualenv.create.call_count))
            session.env["SET"] = "1"
            if error:
                raise error

        return run

    failure, skip = sessions["nox"].command.CommandFailed("pytest"), sessions["Unavailable"]("no Wine")
    with pytest.raises(SystemExit):
        sessions["run_steps"](session, step(failure), step(skip), step(None))
    assert seen == [({"KEPT": "1"}, 0), ({"KEPT": "1"}, 1), ({"KEPT": "1"}, 2)]
    session.error.assert_called_once_with("step 1 of 3 failed: pytest; step 2 of 3 is skipped: no Wine")

    sessions["run_steps"](session, step(None), step(skip))
    session.warn.assert_called_once_with("step 2 of 2 is skipped: no Wine")
    session.skip.assert_not_called()
    sessions["run_steps"](session, step(skip))
    session.skip.assert_called_once()


def run_ci(folder, *command, failing="nothing"):
    """Run a script of .ci/ without installations. scripts/test only prints its check, and fails for `failing`."""
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    shutil.copy(ROOT / "pyproject.toml", folder)
    with (folder / ".ci/prepare.sh").open("a") as functions:
        functions.write("prepare() { :; }; from_apt() { :; }; need() { :; }; actionlint() { :; }")
    script = folder / "scripts/test"
    script.parent.mkdir()
    script.write_text(f'#!/bin/sh\nfor tag in default "$@"; do :; done; echo ran $tag; [ $tag != {failing} ]\n')
    script.chmod(0o755)
    done = subprocess.run(["bash", *command], cwd=folder, capture_output=True, text=True, check=False)
    return done.returncode, re.findall(r"^ran (\w+)$", done.stdout, re.MULTILINE)


@needs_bash
@pytest.mark.parametrize("failing", ["default", "pythons", "short", "wheel"])
def test_the_gate_fails_with_any_session_and_shows_its_output(tmp_path, failing):
    status, shown = run_ci(tmp_path, ".ci/run", failing=failing)
    assert status == 1
    assert failing in shown


@needs_bash
@pytest.mark.parametrize("failing", ["variants", "docs"])
def test_a_full_run_goes_on_after_a_failed_part_and_fails(tmp_path, failing):
    parts = ["docs", "isolated", "oldest", "variants"]
    status, shown = run_ci(tmp_path, ".ci/full", *parts, failing=failing)
    assert (status, sorted(shown)) == (1, parts)


@pytest.mark.slow
@needs_bash
def test_ci_calls_those_sessions(sessions, tmp_path):
    gate_status, in_gate = run_ci(tmp_path / "gate", ".ci/run")
    full_status, in_full = run_ci(tmp_path / "full", ".ci/full")
    assert gate_status == full_status == 0
    assert "tests" in sessions["nox"].options.sessions
    assert {*IN_GATE, "default"} <= set(in_gate)
    assert {*IN_FULL, "interop"} <= set(in_full)
    called = [(name, "gate") for name in (*sessions["nox"].options.sessions, *in_gate) if name != "default"]
    called += [(name, "nightly") for name in in_full]
    stated = [(name, when) for name, when in table_of_checks().items() if when != "on demand"]
    assert sorted(called) == sorted(stated), f"make the column `when` of {PAGE} agree with .ci/run and .ci/full"


@pytest.mark.parametrize(("options", "has_all"), [([], False), (["--verbose"], True)])
def test_the_plain_list_shows_a_newcomer_four_checks(options, has_all):
    pytest.importorskip("nox")
    listed = run_python("-m", "nox", "--list", *options, cwd=ROOT).stdout
    names, first = set(re.findall(r"^[*-] (\w+)", listed, re.MULTILINE)), {"lint", "types", "tests", "pypy"}
    assert names > first if has_all else names == first


@pytest.mark.usefixtures("sessions")
def test_uv_gets_the_lock_in_a_form_that_has_no_blanks():
    assert os.environ["UV_CONSTRAINT"] == (ROOT / "requirements-dev.txt").as_uri()


@pytest.mark.slow
def test_a_folder_has_the_markers_of_its_conftest_and_other_files_are_not_imported(project):
    write_test(project / "tests/marked/test_inside.py")
    (project / "tests/marked/conftest.py").write_text("import pytest\npytestmark = pytest.mark.pypy\n")
    (project / "tests/test_outside.py").write_text("raise ImportError")
    assert chosen_files(project, "--files-with=pypy", "-m", "pypy") == ["marked/test_inside"]
    assert collect(project, "--files-with=pypy").returncode == pytest.ExitCode.OK


@pytest.mark.slow
def test_a_marker_that_its_file_does_not_name_stops_the_run(project):
    (project / "tests/test_hidden.py").write_text("from pytest import mark\n@mark.quick\ndef test(): pass\n")
    done = collect(project)
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_hidden.py::test: write `pytest.mark.quick` in its own file" in done.stderr


@pytest.mark.slow
def test_a_check_repeats_its_folders_and_its_marked_tests_and_imports_nothing_else(project):
    for name in ("whole/test_a", "whole/below/test_b", "top/test_c", "top/below/test_d"):
        write_test(project / f"tests/{name}.py")
    write_test(project / "tests/top/below/test_e.py", 'repeated(by="plain")')
    with (project / "tests/top/below/test_e.py").open("a") as file:
        file.write('@pytest.mark.repeated(by="oldest")\ndef test_of_another_check(): pass\n')
    (project / "tests/other").mkdir()
    for name in ("other/conftest", "other/test_f", "test_g"):
        (project / f"tests/{name}.py").write_text("raise ImportError")
    chosen = chosen_files(project, "--folders=whole,top/.", "--repeated-by=plain")
    assert sorted(chosen) == ["top/below/test_e", "top/test_c", "whole/below/test_b", "whole/test_a"]
    assert collect(project, "--repeated-by=plain").returncode == pytest.ExitCode.OK
    assert "tests/moved has no tests" in collect(project, "--folders=whole,moved").stderr


#: Each test lets `seconds` pass in its worker. The last test is skipped for another reason than time.
FUZZ_TESTS = """
import time
import pytest

pytestmark = pytest.mark.hypothesis

@pytest.mark.parametrize("number", range(6))
def test(number):
    monotonic = time.monotonic
    time.monotonic = lambda: monotonic() + {seconds}
    assert number != 0

@pytest.mark.skip
def test_skipped(): pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "ran"), [(0, 6), (3600, 2)], ids=["enough time", "one test in each worker"])
def test_fuzz_says_how_many_tests_have_run_in_its_time(sessions, project, seconds, ran):
    for folder in ("http2", "codec", "rpc"):
        (project / "tests" / folder).mkdir()
    (project / "tests/codec/test_fuzz.py").write_text(FUZZ_TESTS.format(seconds=seconds))
    command = [sys.executable, "-m", "pytest", *pytest_arguments(sessions["with_many_examples"])]
    variables = {**os.environ, "FUZZ_SECONDS": "1800", "PYTEST_XDIST_AUTO_NUM_WORKERS": "2"}
    variables["HYPOTHESIS_PROFILE"] = "thorough"
    done = subprocess.run(command, cwd=project, env=variables, capture_output=True, text=True, check=False)
    assert re.findall(r"^fuzz: .*", done.stdout, re.MULTILINE) == [f"fuzz: {ran} of 6 tests began within 1800 s"]


@pytest.mark.slow
def test_the_time_for_fuzzing_skips_no_test_of_another_check(project):
    (project / "tests/test_other.py").write_text("def test_other(): pass\n")
    command = [sys.executable, "-m", "pytest", "tests/test_other.py"]
    variables = {**os.environ, "FUZZ_SECONDS": "0", "HYPOTHESIS_PROFILE": "default"}
    assert " 1 passed in " in subprocess.check_output(command, cwd=project, env=variables, text=True)
