"""Finds the nodes that this user has started on this machine.

Each node leaves a bookmark in the user's home: the path of its cluster file, and its URL. Bookmarks hold no secrets.
This module imports little, because `orbit-lite health` needs it at every start.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from orbit_lite._base.system.sockets import connect

#: Timeout in seconds for connecting to a local node.
_TIMEOUT = 0.3


def folder() -> Path:
    """Return the folder for this user's bookmarks: small files that record where the user's cluster files are.

    Raises RuntimeError if the user has no home directory.
    """
    state = os.environ.get("XDG_STATE_HOME")
    return (Path(state) if state else Path.home() / ".local" / "state") / "orbit-lite" / "clusters"


def bookmarks() -> Iterator[tuple[Path, str]]:
    """Yield the path and the URL from each of this user's bookmarks, newest first.

    A bookmark is a small file that records where a cluster file is, and the URL of the node that owns that file. The
    URL is "" if the cluster file belongs to a client. A bookmark whose cluster file no longer exists is deleted.
    """
    try:
        files = sorted(folder().iterdir(), key=lambda file: file.stat().st_mtime_ns, reverse=True)
    except (OSError, RuntimeError):
        return
    for file in files:
        with suppress(OSError, ValueError):  # without it, commands ask for --cluster-file
            name, _, url = file.read_text(encoding="utf-8").partition("\n")
            if Path(name).exists():
                yield Path(name), url
            else:
                file.unlink(missing_ok=True)


def local_node(default: str) -> str:
    """Return the URL of a node that is running on this machine.

    Prefer `default` if a server listens there. Otherwise take the running node that has started last, among those
    that have left a bookmark. If no node is running, return `default`.
    """
    urls = [url for _, url in bookmarks() if url]
    return next(filter(listens, (default, *urls)), default) if urls else default


def listens(url: str) -> bool:
    """Return whether a server accepts connections at `scheme://host:port`."""
    try:
        parts = urlsplit(url)
        with connect(parts.hostname, parts.port or 0, _TIMEOUT):
            return True
    except (OSError, ValueError):
        return False
