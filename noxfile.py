"""`nox` runs lint, types and the quick tests. `nox -s pypy` runs one session, and arguments after `--` go to pytest.

The checks of CI and of a release are in .ci/checks.py. docs/contributing/checks.md describes all.
"""

import importlib
import os
import sys
from pathlib import Path

import nox

sys.path.insert(0, str(Path(__file__).parent / ".ci"))
from runner import (
    FEW_EXAMPLES,
    FULL,
    LOCK,
    OWN,
    PEERS,
    PYTHONS,
    QUICK,
    make_pypy,
    requirements,
    run_on_pypy,
    run_steps,
    run_tests,
)

RUNNING = f"{sys.version_info.major}.{sys.version_info.minor}"

nox.needs_version = ">=2026.10"
nox.options.default_venv_backend = "uv|virtualenv"  # uv takes seconds; scripts/test installs it where it can
nox.options.download_python = "never"
nox.options.reuse_venv = "yes"
nox.options.error_on_missing_interpreters = False
nox.options.sessions = ["lint", "types", "tests"]
os.environ.setdefault("UV_CONSTRAINT", LOCK.as_uri())  # a URL, because blanks would separate files
os.environ.setdefault("PYTHONHASHSEED", "0")  # the seed of all draws in tests, see tests/conftest.py
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # else each process that a test starts would compile all modules
# By itself, pyenv would offer only the Python that .python-version names.
os.environ["PYENV_VERSION"] = ":".join([os.environ.get("PYENV_VERSION", RUNNING), *PYTHONS])


@nox.session
def lint(session: nox.Session) -> None:
    """Check style, formatting, and imports between packages."""
    session.install(*requirements("lint"))
    session.run("ruff", "check", ".")
    session.run("ruff", "format", "--check", ".")
    session.run("lint-imports")


@nox.session
def types(session: nox.Session) -> None:
    """Run mypy --strict on the package and the scripts."""
    session.install(*requirements(f"{PEERS} types"))
    session.run("mypy")


@nox.session
def tests(session: nox.Session) -> None:
    """Run the quick tests on the installed package; `-- tests/rpc` runs all of a folder, slow ones too."""
    session.install(*requirements(FULL))
    if not session.posargs and "HYPOTHESIS_PROFILE" not in os.environ:
        session.env.update(FEW_EXAMPLES)
    run_tests(session, "" if session.posargs else f"--files-with=quick -m '{QUICK}'", is_whole=True)


@nox.session(python=False)  # nox would look for the interpreter before this session can provide it
def pypy(session: nox.Session) -> None:
    """Run the tests whose outcome may differ on PyPy; `-- tests` runs all."""
    run_steps(session, on_pypy)


def on_pypy(session: nox.Session) -> None:
    selection = f"--files-with=pypy -m 'pypy and not (same_everywhere or {OWN})'"
    run_on_pypy(session, make_pypy(session, "pypy"), [".[testing]"], selection, is_whole=True)


if sys.argv[1:] not in (["--list"], ["-l"]):  # the plain list shows only the sessions above
    importlib.import_module("checks")
