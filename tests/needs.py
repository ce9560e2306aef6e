"""Marks for tests that need what some system lacks: `@needs.fork` skips the test there, and says why.

A mark is for what the test needs. Where the product should work and does not, the test stays, and fails.
"""

import os
import socket
import sys
from importlib.metadata import distributions
from importlib.util import find_spec

import pytest

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS
from orbit_lite.security.signing.tools import can_sign

_IS_WINDOWS = sys.platform == "win32"
_HAS_DJANGO_6 = any(int(found.version.partition(".")[0]) >= 6 for found in distributions(name="django"))


def _has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


django_tasks = pytest.mark.skipif(not _HAS_DJANGO_6, reason="`django.tasks` needs Django 6, and that Python 3.12")
any_django_tasks = pytest.mark.skipif(
    not _HAS_DJANGO_6 and not any(distributions(name="django-tasks")), reason="it needs Django 6, or django-tasks"
)
current_click = pytest.mark.skipif("ORBIT_LOWEST" in os.environ, reason="it needs newer versions of click and rich")
fast_paths = pytest.mark.skipif(not FAST, reason="the fast paths are off")
other_stacks = pytest.mark.skipif(not READS_OTHER_THREADS, reason="PyPy does not show the stacks of other threads")
asyncio_loop = pytest.mark.skipif("config.option.uvloop", reason="it needs Python's resolver or asyncio's own loop")
signals = pytest.mark.skipif(_IS_WINDOWS, reason="Windows has no signals to send, such as SIGTERM and SIGSTOP")
fork = pytest.mark.skipif(not hasattr(os, "fork"), reason="this system can neither fork nor replace a process")
unix_sockets = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this Python has no Unix sockets")
zstd = pytest.mark.skipif(find_spec("_zstd") is None, reason="this Python has no zstd")
ipv6 = pytest.mark.skipif(not _has_ipv6(), reason="loopback has no IPv6")
posix_files = pytest.mark.skipif(_IS_WINDOWS, reason="Windows has no modes, owners, FIFOs or links for every user")
signing = pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography")
shell = pytest.mark.skipif(_IS_WINDOWS, reason="Windows has no POSIX shell, and no pseudo-terminals")
limits = pytest.mark.skipif(_IS_WINDOWS, reason="Windows has no limits of resources to read or set")
linux = pytest.mark.skipif(sys.platform != "linux", reason="it uses /proc, or something else that only Linux has")
loopback_addresses = pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no 127.0.0.2 unless it is added")
