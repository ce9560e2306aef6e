"""Make the virtual environment of one of the README's commands, and run the command in it, on any system.

    python scripts/launch.py demo ARGUMENTS   runs `orbit-lite demo`; --help lists its arguments
    python scripts/launch.py test ARGUMENTS   runs nox: --list, -s lint, -s tests -- tests/rpc
    python scripts/launch.py example NAME     only makes the environment of scripts/example

scripts/demo and scripts/test find a Python for this file, and so do demo.cmd and test.cmd on Windows. It installs with
uv if PATH has it, and else with pip. It uses only the standard library, and an older Python can read it and says so.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parents[1]
MIN_PYTHON = (3, 11)
IS_WINDOWS = os.name == "nt"
#: The folder of a virtual environment that holds its programs.
PROGRAMS = "Scripts" if IS_WINDOWS else "bin"
#: uv has wheels for these machines. Elsewhere nox takes pip, which is slower.
TEST_TOOLS = ["nox>=2026.10,<2027", "uv>=0.9,<1; platform_machine in 'x86_64 AMD64 aarch64 arm64 ARM64'"]
#: What the programs of docs/examples import.
EXAMPLE_LIBRARIES = ["django", "fastapi", "flask", "gunicorn", "sqlalchemy"]


def demo(arguments: list[str]) -> NoReturn:
    """Run the demo in the caller's folder, to which paths in the arguments are relative."""
    package = ".[postgres]" if any("postgresql" in argument for argument in arguments) else "."
    programs = prepare(ROOT / ".venv-demo", ["--editable", package])
    become([str(programs / "orbit-lite"), "demo", *arguments])


def test(arguments: list[str]) -> NoReturn:
    """Run nox; without arguments, its default sessions."""
    programs = prepare(ROOT / ".venv-test", TEST_TOOLS)
    share_pip_index()
    os.chdir(ROOT)
    become([str(programs / "python"), "-m", "nox", *arguments])


def prepare(folder: Path, requirements: list[str]) -> Path:
    """Return the programs' folder of an environment, which is made anew if anything that went into it has changed."""
    project = hashlib.sha256((ROOT / "pyproject.toml").read_text(encoding="utf-8").encode()).hexdigest()
    ingredients = ascii([sys.version, sys.base_prefix, str(ROOT), project, requirements])
    stamp = folder / "stamp"
    if not stamp.exists() or stamp.read_bytes() != ingredients.encode():
        print(f"setting up {folder.name} with {sys.executable} (only the first time takes long) ...", file=sys.stderr)
        install(folder, requirements)
        make_source_paths_relative(folder)
        stamp.write_bytes(ingredients.encode())
    return folder / PROGRAMS


def install(folder: Path, requirements: list[str]) -> None:
    """Make an empty environment, and install into it."""
    python = str(folder / PROGRAMS / ("python.exe" if IS_WINDOWS else "python"))
    shutil.rmtree(folder, ignore_errors=True)
    uv = shutil.which("uv")
    if uv:
        share_pip_index()
        run([uv, "venv", "--python", sys.executable, str(folder)], f"uv could not make {folder}")
        advice = "uv could not install what is needed; it must reach a package index (UV_DEFAULT_INDEX names another)"
        run([uv, "pip", "install", "--python", python, *requirements], advice)
    else:
        run([sys.executable, "-m", "venv", str(folder)], f"Python's module venv could not make {folder}")
        advice = "pip could not install what is needed; it must reach a package index (PIP_INDEX_URL names another)"
        run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *requirements], advice)


def make_source_paths_relative(folder: Path) -> None:
    """Keep accents out of an editable installation's paths, which Python 3.11 reads in the locale's encoding."""
    for file in folder.glob("**/site-packages/*orbit_lite.pth"):
        sources = file.read_text(encoding="utf-8").splitlines()
        file.write_text("".join(f"{os.path.relpath(source, file.parent)}\n" for source in sources), encoding="ascii")


def share_pip_index() -> None:
    """Tell uv which package index pip uses on this machine: uv does not read pip's configuration."""
    # An environment that uv has made has no pip, and this Python may lack it, too.
    for python in (sys.executable, shutil.which("python", path=ROOT / ".venv-test" / PROGRAMS)):
        if python is None:
            continue
        listing = subprocess.run([python, "-m", "pip", "config", "list"], capture_output=True, check=False)
        indexes = re.findall(r"\.index-url='(.*)'", listing.stdout.decode(errors="replace"))
        if indexes:
            os.environ.setdefault("UV_DEFAULT_INDEX", indexes[-1])
        if listing.returncode == 0:
            return


def run(command: list[str], advice: str) -> None:
    """Run a step of the installation, and show its output only if it fails."""
    step = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    if step.returncode:
        sys.stderr.flush()
        sys.stderr.buffer.write(step.stdout)
        sys.exit(advice)


def become(command: list[str]) -> NoReturn:
    """Give the terminal, Ctrl-C and the exit status to a program."""
    if IS_WINDOWS:  # there `exec` ends this process at once, and the shell goes on while the program runs
        signal.signal(signal.SIGINT, lambda number, frame: None)
        sys.exit(subprocess.run(command, check=False).returncode)
    os.execv(command[0], command)  # noqa: S606 - a program of our own environment


def main() -> None:
    if sys.version_info < MIN_PYTHON:
        sys.exit(f"Python 3.11 or newer is needed, and {sys.executable} is {sys.version.split()[0]}")
    name, *arguments = sys.argv[1:] or [""]
    if name == "demo":
        demo(arguments)
    elif name == "test":
        test(arguments)
    elif name == "example":
        packages = [".[generate]", "pip"] if arguments == ["fractal"] else ["."]
        prepare(ROOT / ".venv-example", ["--editable", *packages, *EXAMPLE_LIBRARIES])
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
