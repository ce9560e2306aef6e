"""`nox` runs lint, types and the quick tests. `nox -s pypy` runs one session, and arguments after `--` go to pytest.

The checks of CI and of a release are in .ci/checks.py. `nox --list --verbose` lists them, too.
"""

import importlib
import os
import sys
from pathlib import Path

import nox

sys.path.insert(0, str(Path(__file__).parent / ".ci"))
from runner import FEW_EXAMPLES, FULL, LOCK, OWN, PEERS, PYTHONS, QUICK, make_pypy, requirements, run_on_pypy, run_tests

RUNNING = f"{sys.version_info.major}.{sys.version_info.minor}"

nox.needs_version = ">=2026.10"
nox.options.default_venv_backend = "uv|virtualenv"  # uv takes seconds; scripts/test installs it where it can
nox.options.download_python = "never"
nox.options.reuse_venv = "yes"
nox.options.error_on_missing_interpreters = False
nox.options.sessions = ["lint", "types", f"tests-{RUNNING}"]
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


@nox.session(python=list(dict.fromkeys([*PYTHONS, RUNNING])))
def tests(session: nox.Session) -> None:
    """Run the quick tests on the installed package; `-- tests/rpc` runs all of a folder, slow ones too."""
    session.install(*requirements(FULL))
    if not session.posargs and "HYPOTHESIS_PROFILE" not in os.environ:
        session.env.update(FEW_EXAMPLES)
    run_tests(session, "" if session.posargs else f"--files-with=quick -m '{QUICK}'")


@nox.session(python=False, tags=["pypy"])  # nox would look for the interpreter before this session can provide it
def pypy(session: nox.Session) -> None:
    """Run the tests whose outcome may differ on PyPy; `-- tests` runs all."""
    python = make_pypy(session, "pypy")
    run_on_pypy(session, python, [".[testing]"], f"--files-with=pypy -m 'pypy and not (same_everywhere or {OWN})'")


if sys.argv[1:] not in (["--list"], ["-l"]):  # the plain list shows only the sessions above
    importlib.import_module("checks")
