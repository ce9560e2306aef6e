"""Listening on a Unix socket, whose file passes from a server to its successor."""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress

from orbit_lite._base.system import unix_family


class SocketFile:
    """The file of a Unix socket that has just been bound. Creating this raises OSError if there is no such file."""

    def __init__(self, path: str) -> None:
        self._path = path if os.path.isabs(path) else os.path.join(os.getcwd(), path)  # the program may change folders
        self._status = os.stat(path)

    def remove(self) -> None:
        """Remove the file, unless a successor has taken its path over.

        Call this before the socket closes: afterwards the system may give the file's inode to the successor's.
        """
        with suppress(OSError):  # a file that stays does no harm, since the next server replaces it
            if os.path.samestat(os.stat(self._path), self._status):
                os.unlink(self._path)


def listen_at(path: str, backlog: int) -> tuple[socket.socket, SocketFile | None]:
    """Return a socket that listens at a path, and its file. An abstract socket has none. Raises OSError.

    The socket takes the place of any other socket at that path, whether a server still listens there or not.
    """
    is_abstract = path.startswith("\0")
    listener = socket.socket(unix_family())
    try:
        if not is_abstract:
            check_replaceable(path)
            with suppress(FileNotFoundError):
                os.unlink(path)
        listener.bind(path)
        file = None if is_abstract else SocketFile(path)
        listener.listen(backlog)
    except BaseException:
        listener.close()
        raise
    return listener, file


def check_replaceable(path: str) -> None:
    """Raise OSError if anything but a socket has this path."""
    try:
        is_replaceable = stat.S_ISSOCK(os.stat(path).st_mode)
    except FileNotFoundError:
        is_replaceable = not os.path.islink(path)
    if not is_replaceable:
        raise OSError(errno.EADDRINUSE, "a file that is no socket has that path")
