"""The released commits, and programs that run on them as well as on this checkout.

The programs use only what each release that runs them has. So do not update them when the library gains a new way.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).parents[2]
#: What each release wrote, in a folder named after its commit.
EARLIER = ROOT / "tests" / "release" / "earlier"
#: The commit and the version number of each release, oldest first. Only the first two share a number.
VERSIONS = {
    "f0ac31c": "0.1.0",
    "c440b405": "0.1.0",
    "dac528ec": "0.2.0",
    "0403b967": "0.3.0",
    "fb29e538": "0.4.0",
    "2d038c75": "0.5.0",
    "fb966769": "0.6.0",
    "03972c60": "0.7.0",
    "706738cf": "0.8.0",
    "578f5569": "0.9.0",
    "c72e1e74": "0.10.0",
    "26cf040a": "0.11.0",
    "872f43c7": "0.12.0",
    "eadc911f": "0.13.0",
    "eeebc692": "0.14.0",
    "4d2c1fbf": "0.15.0",
    "2f2db5f3": "0.16.0",
}
RELEASES = tuple(VERSIONS)


class NoHistory(Exception):
    """The checkout lacks a released commit."""


def unpack(commit: str, folder: Path, paths: Sequence[str] = ("orbit_lite", "gen")) -> Path:
    """Take paths of a commit from git's history into a folder, and return the folder. Raises NoHistory."""
    command = ("git", "archive", commit, *paths)
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoHistory(f"commit {commit} is missing: use a git clone, and run `git fetch --unshallow`") from error
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder, filter="data")
    return folder


def moved_module(now: str, before: str) -> ModuleType:
    """Import an inner module of the running library. `before` is its path below `orbit_lite` up to 0.14.0."""
    has_moved = Path(import_module("orbit_lite").__path__[0], "_base").is_dir()
    return import_module(f"orbit_lite.{now if has_moved else before}")


def python(*arguments: str) -> list[str]:
    """Return the command that runs a module. It does not look for packages in the current folder."""
    return [sys.executable, "-P", "-m", *arguments]


def environment(code: Path | None) -> dict[str, str]:
    """Return the variables with which Python finds these programs, and the release in `code`, or else the installed."""
    paths = [ROOT / "scripts", *(() if code is None else (code, code / "gen"))]
    others = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
    return others | {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONDONTWRITEBYTECODE": ""}
