"""How the sessions of noxfile.py and checks.py install packages and start pytest."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import nox
from nox.command import CommandFailed
from nox.virtualenv import find_uv

ROOT = Path(__file__).parents[1]
PROJECT = nox.project.load_toml(ROOT / "pyproject.toml")
PYTHONS = nox.project.python_versions(PROJECT)
UNAVAILABLE = 3  # exit status of scripts/pypy.py and scripts/wine.py where their Python cannot be had
NOT_FOUND, NO_TESTS = 4, 5  # exit statuses of pytest
LOCK = ROOT / "requirements-dev.txt"

# Tests by their markers, which pyproject.toml explains. The markers of OWN have a check of their own.
OWN = "(bench or crash or upgrade)"
SHORT = f"(((quick and gate) or not (slow or server)) and not {OWN})"
QUICK = f"(quick and {SHORT})"

# What to install: requirements, and the names of dependency groups.
BARE, PEERS, FULL = ".[testing] test", ".[testing] test peers", ".[testing,generate] test peers"
IN_WORKERS = "pytest -n auto --dist worksteal"
FEW_EXAMPLES = {"HYPOTHESIS_PROFILE": "quick"}  # the gate has had all examples
#: The Python that begins the runs which another one must finish.
FIRST_PYTHON = {"ORBIT_FIRST_PYTHON": shutil.which(f"python{PYTHONS[0]}") or sys.executable}
#: Ten times PyPy's thresholds: most code of a test ends before compiling it pays. A path after `--` gets PyPy's own.
LATE_JIT = "threshold=10000,function_threshold=16000,trace_eagerness=2000"

#: A part of a check that needs one environment.
Step = Callable[[nox.Session], None]


class Unavailable(Exception):
    """This machine lacks a program that a step needs. The text says how to get it."""


def run_steps(session: nox.Session, *steps: Step) -> None:
    """Run each step with its own packages and variables, also after a failure. Skip the steps that cannot run here."""
    variables = dict(session.env)
    failed, skipped = [], []
    for number, step in enumerate(steps, 1):
        if number > 1:
            session.env.clear()
            session.env.update(variables)
            session.virtualenv.create()  # this empties it, since a session with several steps reuses none
        try:
            step(session)
        except CommandFailed as error:
            failed.append(f"step {number} of {len(steps)} failed: {error.reason}")
        except Unavailable as reason:
            skipped.append(f"step {number} of {len(steps)} is skipped: {reason}")
    if failed:
        session.error("; ".join(failed + skipped))
    if len(skipped) == len(steps):
        session.skip("; ".join(skipped))
    for text in skipped:
        session.warn(text)


def requirements(packages: str) -> list[str]:
    """Return the words of `packages`, with each dependency group replaced by its members."""
    groups = [word for word in packages.split() if word in PROJECT["dependency-groups"]]
    others = [word for word in packages.split() if word not in groups]
    return [*others, *nox.project.dependency_groups(PROJECT, *groups)]


def names_tests(session: nox.Session) -> bool:
    """Return whether the first argument after `--` is a path of tests."""
    return bool(session.posargs) and Path(session.posargs[0]).parts[:1] == ("tests",)


def run_tests(session: nox.Session, *selections: str, command: str = IN_WORKERS, is_whole: bool = False) -> None:
    """Run pytest once for each selection, also after a failure. A path after `--` replaces the selections.

    `is_whole` says that the check runs pytest only this once. Otherwise `-k` may choose tests of another run.
    """
    success = [0] if is_whole or names_tests(session) or not session.posargs else [0, NO_TESTS]
    failed = []
    for selection in [""] if names_tests(session) else selections:
        words = [*shlex.split(f"{command} {selection}"), *session.posargs]
        try:
            if command.startswith(IN_WORKERS) and selection == selections[0]:
                # Import the test files once and collect nothing. Else all workers rewrite the same assertions.
                nothing = ("--collect-only", "-o", "python_functions=", "-o", "python_classes=")
                session.run(*words, *nothing, silent=True, log=False, success_codes=[0, NOT_FOUND, NO_TESTS])
            session.run(*words, external=True, success_codes=success)
        except CommandFailed:
            failed.append(shlex.join(words))
    if failed:
        raise CommandFailed("; ".join(failed))


def path_from(session: nox.Session, *command: str, may_skip: bool = False) -> str:
    """Run a script that prints a path, and return that path."""
    done = subprocess.run([sys.executable, *command], capture_output=True, text=True, check=False)
    if done.returncode == UNAVAILABLE and may_skip:
        raise Unavailable(done.stderr.strip().splitlines()[-1])
    if done.returncode:
        session.warn(done.stderr)
        raise CommandFailed(shlex.join(command))
    return done.stdout.strip()


def make_environment(session: nox.Session, python: str, name: str) -> str:
    """Make an empty environment in .nox/NAME for another Python than the session's, and return its interpreter."""
    has_uv, _, _ = find_uv()
    session.run(python, "-m", "venv", "--clear", *(["--without-pip"] if has_uv else []), f".nox/{name}", external=True)
    return str(ROOT / ".nox" / name / "bin/python")


def install_for(session: nox.Session, python: str, *packages: str) -> None:
    """Install into an environment of `make_environment`."""
    has_uv, uv, _ = find_uv()
    installer = (uv, "pip", "install", "--python", python) if has_uv else (python, "-m", "pip", "install")
    session.run(*installer, "-q", *packages, external=True)


def make_pypy(session: nox.Session, name: str, *options: str) -> str:
    """Make an empty environment of PyPy 3.11, from PATH or from scripts/pypy.py, and return its interpreter.

    `options` go to that script.
    """
    pypy = path_from(session, "scripts/pypy.py", *options, may_skip=not os.environ.get("CI"))
    return make_environment(session, pypy, name)


def run_on_pypy(
    session: nox.Session, python: str, ours: Sequence[str], *selections: str, is_whole: bool = False
) -> None:
    """Install `ours` and the tools of the tests for `python`, and run pytest once for each selection."""
    install_for(session, python, *ours, *requirements("test django"))
    session.env.update(FIRST_PYTHON)
    jit = "default" if names_tests(session) else LATE_JIT
    # One process, so one compiler to warm up. -P: import the installed package. Rewriting assertions would take long.
    command = f"{shlex.quote(python)} --jit {jit} -P -m pytest --assert=plain --showlocals"
    run_tests(session, *selections, command=command, is_whole=is_whole)
