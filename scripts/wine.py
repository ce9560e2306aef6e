#!/usr/bin/env python3
"""Set up a CPython for Windows that runs under Wine, and print the path of a program that starts it.

Wine is the machine's. The interpreter is conda-forge's build, which micromamba unpacks into .cache/wine-VERSION,
beside a Wine prefix of its own. Packages belong in python/Lib/site-packages there; `nox -s systems` installs them.

The program joins stderr to stdout. As on Windows, `;` separates the folders of PYTHONPATH.

Exit status: 0 done; 3 this machine cannot run it, with the reason in one line on stderr.
"""

from __future__ import annotations

import argparse
import platform
import shlex
import shutil
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

UNAVAILABLE = 3  # exit status
CACHE = Path(__file__).resolve().parent.parent / ".cache"
#: Debian and Ubuntu keep the loader of their package `wine64` outside of PATH.
LOADERS = ("/usr/lib/wine/wine64", "wine64", "wine")
#: What conda-forge's Python has, and ours must not have.
REMOVED = (
    "bin",  # micromamba unpacks pure packages as for Linux. Windows would mistake `lib` for `Lib`.
    "lib",
    "share/zoneinfo",  # the Python of python.org comes without time zones
    "DLLs/_wmi.pyd",  # it calls a function that Wine 8 lacks, and `platform` does without
)
#: Runs at each start of the interpreter.
SITECUSTOMIZE = """\
# Wine 8 claims to be Windows 10, and lacks these parts of it. Python does without them, as on an older Windows.
import _socket
import _winapi

del _socket.TCP_KEEPIDLE
del _socket.TCP_KEEPINTVL
del _winapi.CopyFile2
"""
#: Libraries that Wine shall not take from itself: no .NET, no browser, and Microsoft's C library, which sets errno.
OVERRIDES = "mscoree=;mshtml=;ucrtbase=native,builtin"


class Unavailable(Exception):
    """This machine cannot run a Python for Windows; the text says why."""


def main() -> int:
    parser = argparse.ArgumentParser(description="Print the path of a Python for Windows, setting it up if need be.")
    parser.add_argument("version", help="of Python, from 3.12 on")
    version: str = parser.parse_args().version
    try:
        print(set_up(version))
    except Unavailable as reason:
        print(f"no Python for Windows: {reason}", file=sys.stderr)
        return UNAVAILABLE
    return 0


def set_up(version: str) -> Path:
    """Return the program that starts the interpreter. Make what is missing."""
    folder = CACHE / f"wine-{version}"
    loader = find_wine()
    launcher = folder / "run"
    variables = {
        "WINEPREFIX": str(folder / "prefix"),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": OVERRIDES,
        "WINEPATH": ";".join(f"Z:{folder}/python/{name}" for name in ("", "Scripts", "Library/bin")),
        "LC_ALL": "C.UTF-8",  # the encoding of file names on Linux's side; Python still has Windows' code page
    }
    # With Linux's TMPDIR, pytest under Wine would try to clean up after the tests that run beside it.
    wine = ["env", "-u", "TMPDIR", *(f"{name}={value}" for name, value in variables.items())]
    wine += [*without_random_addresses(), loader]
    if not launcher.exists():  # it is written last, so a set-up that was interrupted begins anew
        unpack_python(version, folder / "python")
        print(f"making a Wine prefix in {folder}", file=sys.stderr, flush=True)
        run(*wine, "wineboot", "--init")
        run(*wine, "winecfg", "-v", "win10")
    # Extensions in Rust, such as those of cryptography and pydantic, import one function that Wine 8 lacks.
    library = folder / "prefix/drive_c/windows/system32/bcryptprimitives.dll"
    if not library.exists():
        library.write_bytes(forwarding_library(b"ProcessPrng", b"advapi32.SystemFunction036"))
    (folder / "python/Lib/site-packages/sitecustomize.py").write_text(SITECUSTOMIZE, encoding="utf-8")
    command = shlex.join([*wine, str(folder / "python" / "python.exe")])
    # Wine 8 can write to a pipe, but not to a file that Linux has opened.
    launcher.write_text(f'#!/usr/bin/env bash\nset -o pipefail\n{command} "$@" 2>&1 | cat\n', encoding="utf-8")
    launcher.chmod(0o755)
    return launcher


def find_wine() -> str:
    if platform.system() != "Linux" or platform.machine() != "x86_64":
        raise Unavailable("it needs Linux on x86-64")
    for name in LOADERS:
        path = shutil.which(name)
        if path is not None:
            return path
    raise Unavailable("Wine is not installed; the package of Debian and Ubuntu is wine64")


def without_random_addresses() -> list[str]:
    """Return the words before a command that turn off address randomization, if this system allows that.

    Windows has a page at a fixed address. About once in 2,500 starts, Linux puts the heap of a Wine process there,
    and the start fails with error 1359.
    """
    prefix = ["setarch", "--addr-no-randomize"]
    if shutil.which("setarch") and subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode == 0:
        return prefix
    return []


def unpack_python(version: str, folder: Path) -> None:
    if shutil.which("micromamba") is None:
        raise Unavailable("micromamba, which would download it, is not on PATH")
    print(f"unpacking Python {version} for Windows into {folder}", file=sys.stderr, flush=True)
    shutil.rmtree(folder, ignore_errors=True)
    source = ("--override-channels", "--channel", "conda-forge", "--platform", "win-64")
    run("micromamba", "create", "--yes", *source, "--prefix", str(folder), f"python={version}")
    run("rm", "-rf", *(str(folder / name) for name in REMOVED))


def forwarding_library(function: bytes, target: bytes) -> bytes:
    """Return a DLL without code, whose only export stands for a function of another DLL. See Microsoft's PE Format.

    Args:
        function: the name that it exports.
        target: `library.function`.
    """
    page = 0x1000  # the headers fill the first, and the only section the second
    addresses = page + 40  # the three tables behind the export directory have one entry each
    names = addresses + 4
    ordinals = names + 4
    name = ordinals + 2
    forward = name + len(function) + 1
    exports = struct.pack("<12x7I", name, 1, 1, 1, addresses, names, ordinals)
    exports += struct.pack("<IIH", forward, name, 0) + function + b"\0" + target + b"\0"

    headers = struct.pack("<2s58xI4s", b"MZ", 64, b"PE")
    headers += struct.pack("<HH12xHH", 0x8664, 1, 240, 0x2022)  # x86-64, one section, the size of what follows, a DLL
    headers += struct.pack("<H22xQII", 0x20B, 0x1_8000_0000, page, page)  # PE32+, its base address, the alignments
    headers += struct.pack("<8xH6xII4xHH", 6, 2 * page, page, 3, 0x140)  # Windows 6, sizes, console, may be moved
    headers += struct.pack("<36xIII120x", 16, page, len(exports))  # of 16 directories, only that of exports
    headers += struct.pack("<8s4I12xI", b".edata", len(exports), page, page, page, 0x4000_0040)  # data to read
    return headers.ljust(page, b"\0") + exports.ljust(page, b"\0")


def run(*command: str) -> None:
    """Run a program quietly, or end with its complaint."""
    with tempfile.TemporaryFile("w+", errors="replace") as log:  # Wine's services would keep a pipe open
        result = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
        if result.returncode:
            log.seek(0)
            sys.exit(f"{log.read()}exit status {result.returncode} of {shlex.join(command)}")


if __name__ == "__main__":
    sys.exit(main())
