"""Tells whether this system lets a test make Linux's network namespaces."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys


def why_not() -> str | None:
    if sys.implementation.name == "pypy":
        return "PyPy's processes start slowly, and a network knows no interpreter"
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces need Linux and root"
    missing = [name for name in ("ip", "nsenter", "unshare") if shutil.which(name) is None]
    if missing:
        return f"network namespaces need {', '.join(missing)}"
    tried = subprocess.run(
        [
            "unshare",
            "--net",
            "sh",
            "-c",
            "ip link add bridge0 type bridge && ip link add port0 type veth peer name eth0",
        ],
        capture_output=True,
        text=True,
    )
    return None if tried.returncode == 0 else f"no network namespaces here: {tried.stderr.strip()}"
