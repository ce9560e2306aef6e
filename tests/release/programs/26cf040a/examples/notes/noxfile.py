"""`nox` generates the classes, and then runs the tests and the demo on CPython and on PyPy."""

import os

import nox

#: orbit-lite's folder or wheel. In a copy of this project, change the default or set the variable.
LIBRARY = os.path.abspath(os.environ.get("NOTES_LIBRARY", "../../.."))

nox.options.default_venv_backend = "uv|virtualenv"
nox.options.error_on_missing_interpreters = True


@nox.session
def generate(session: nox.Session) -> None:
    """Generate notes_proto. protoc's wheel needs CPython, but the classes run on PyPy, too."""
    session.install(f"{LIBRARY}[generate]")
    session.run("orbit-lite", "generate", "--unset", "none", "-o", "notes_proto", "notes.proto")


@nox.session(requires=["generate"])
def cpython(session: nox.Session) -> None:
    """Run the tests and the demo on the Python that runs nox."""
    run_tests_and_demo(session)


@nox.session(python="pypy3.11", requires=["generate"])
def pypy(session: nox.Session) -> None:
    """Run the tests and the demo on PyPy."""
    run_tests_and_demo(session)


def run_tests_and_demo(session: nox.Session) -> None:
    session.install(f"{LIBRARY}[testing]", "pytest", "pytest-asyncio")
    session.run("python", "demo.py")
    session.run("pytest", "-q")
