#!/usr/bin/env python3
"""Find or unpack a PyPy 3.11 that runs on this machine, and print the path of its interpreter.

If PATH has a fitting one, we use that. Otherwise, on Debian, we unpack the packages of a suite that has one into a
folder, together with every library that they need, even libc. A launcher starts the interpreter through its own dynamic
loader, so the machine's libraries may be of any age. Nothing is installed, and apt's state does not change: source
list, lists, cache and package status are private; only the mirror and its keys are the machine's. The launcher passes
its own path as argv[0], so sys.executable, virtual environments and child processes work as usual.

Exit status: 0 done; 3 there is none for this machine, with the reason in one line on stderr.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

#: For each major version of PyPy: the suite of Debian that has it, and our folder for it in .cache/.
SOURCES = {7: ("trixie", "pypy"), 8: ("sid", "pypy8")}
PACKAGES = ("pypy3", "pypy3-venv")
KEYRINGS = ("debian-archive-keyring.pgp", "debian-archive-keyring.gpg")
UNAVAILABLE = 3
DOWNLOAD_TIMEOUT = 300.0  # seconds
CACHE = Path(__file__).resolve().parent.parent / ".cache"

# Checks what we need of an interpreter: child processes by sys.executable, TLS, SQLite.
PROBE = """
import sqlite3, ssl, subprocess, sys
assert sys.implementation.name == "pypy" and sys.version_info[:2] == (3, 11)
assert sys.argv[1] in ("None", str(sys.implementation.version.major))
subprocess.run([sys.executable, "-c", ""], check=True)
"""


class Unavailable(Exception):
    """There is no PyPy for this machine; the text says why."""


def main() -> int:
    parser = argparse.ArgumentParser(description="Print the path of a PyPy 3.11, unpacking one if there is none.")
    parser.add_argument("--major", type=int, choices=SOURCES, help="PyPy's own version (default: any on PATH, or 7)")
    parser.add_argument("--folder", type=Path, help=f"where to unpack it (default: below {CACHE})")
    options = parser.parse_args()
    suite, name = SOURCES[options.major or min(SOURCES)]
    try:
        print(find(options.major) or unpacked((options.folder or CACHE / name).resolve(), suite, options.major))
    except Unavailable as reason:
        print(f"no PyPy 3.11: {reason}", file=sys.stderr)
        return UNAVAILABLE
    return 0


def find(major: int | None) -> str | None:
    """Return the first PyPy 3.11 on PATH, of this major version if one is given, or None."""
    names = ("pypy3.11", "pypy3", "pypy")
    candidates = (shutil.which(name, path=folder) for name in names for folder in os.get_exec_path())
    return next((path for path in candidates if path and works(path, major)), None)


def works(interpreter: str | Path, major: int | None) -> bool:
    try:
        run = subprocess.run([interpreter, "-c", PROBE, str(major)], capture_output=True, timeout=60, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return run.returncode == 0


def unpacked(folder: Path, suite: str, major: int | None) -> Path:
    """Return the interpreter in `folder`. Unpack it first, unless one is there and runs."""
    launcher = folder / "bin" / "pypy3.11"
    if works(launcher, major):
        return launcher
    for tool in ("apt-get", "dpkg-deb"):
        if shutil.which(tool) is None:
            raise Unavailable(f"none on PATH, and without {tool} none can be unpacked")
    source = source_line(suite)
    shutil.rmtree(folder, ignore_errors=True)
    for part in ("apt/lists/partial", "apt/archives/partial", "root", "bin"):
        (folder / part).mkdir(parents=True)

    progress(f"downloading PyPy from Debian {suite}")
    download(folder / "apt", source)
    progress(f"unpacking PyPy into {folder}")
    for package in sorted((folder / "apt" / "archives").glob("*.deb")):
        command("dpkg-deb", "--extract", str(package), str(folder / "root"))
    shutil.rmtree(folder / "apt")
    write_launcher(launcher, folder / "root" / "usr")
    if not works(launcher, major):
        raise Unavailable(f"the one from Debian {suite} is another version, or does not run on this machine")
    return launcher


def source_line(wanted: str) -> str:
    """Return a source line for apt: the suite that we need, at this machine's own mirror."""
    release = platform.freedesktop_os_release()
    if release.get("ID") != "debian":
        raise Unavailable("none on PATH, and this machine is not Debian")
    own = {release.get("VERSION_CODENAME"), "oldstable", "stable", "testing", "unstable", wanted}
    # apt prints the indexes that an update would read, even if it has never read any.
    for mirror, suite in re.findall(
        r"'(\S+)/dists/([^/\s]+)/main/binary-", command("apt-get", "update", "--print-uris")
    ):
        if suite in own:
            keyrings = [path for name in KEYRINGS if (path := Path("/usr/share/keyrings", name)).exists()]
            options = f"[signed-by={keyrings[0]}] " if keyrings else ""
            return f"deb {options}{mirror} {wanted} main\n"
    raise Unavailable("none on PATH, and apt knows no Debian mirror")


def download(state: Path, source: str) -> None:
    """Download PACKAGES and all their dependencies into `state`/archives, as if nothing were installed."""
    (state / "sources.list").write_text(source)
    (state / "status").touch()
    options = {
        "Dir::Etc::sourcelist": state / "sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "Dir::Etc::preferences": "/dev/null",
        "Dir::Etc::preferencesparts": "/dev/null",
        "Dir::State": state,
        "Dir::State::lists": state / "lists",
        "Dir::State::status": state / "status",
        "Dir::Cache": state,
        "Dir::Cache::archives": state / "archives",
        "Acquire::Languages": "none",
        "Acquire::Retries": "3",
        "APT::Sandbox::User": "root",  # the user _apt may have no access to the folder
        "Debug::NoLocking": "true",
    }
    apt = ["apt-get", "-qq", *(f"-o{key}={value}" for key, value in options.items())]
    command(*apt, "update")
    command(*apt, "install", "--yes", "--download-only", "--no-install-recommends", *PACKAGES)


def write_launcher(launcher: Path, usr: Path) -> None:
    loaders = sorted(usr.glob("lib/*/ld-linux*.so.*"))
    interpreter = usr / "bin" / "pypy3.11"
    if not loaders or not interpreter.exists():
        raise Unavailable(f"Debian's packages hold no {'interpreter' if loaders else 'loader'} where it is looked for")
    # ensurepip looks for pip where the packages would be installed; point it to the folder.
    for data in usr.glob("lib/pypy3.11/_sysconfigdata*.py"):
        text = data.read_text()
        data.write_text(text.replace("'/usr/share/python-wheels/'", repr(str(usr / "share" / "python-wheels"))))
    loader, library, program = (shlex.quote(str(path)) for path in (loaders[0], loaders[0].parent, interpreter))
    launcher.write_text(f'#!/bin/sh\nexec {loader} --argv0 "$0" --library-path {library} {program} "$@"\n')
    launcher.chmod(0o755)


def command(*arguments: str) -> str:
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}
    try:
        run = subprocess.run(
            arguments, capture_output=True, text=True, timeout=DOWNLOAD_TIMEOUT, check=False, env=environment
        )
    except subprocess.TimeoutExpired:
        raise Unavailable(f"{arguments[0]} took longer than {DOWNLOAD_TIMEOUT:.0f} s") from None
    if run.returncode:
        complaint = (run.stderr.strip() or f"exit status {run.returncode}").splitlines()[-1]
        raise Unavailable(f"{arguments[0]} failed: {complaint}")
    return run.stdout


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
