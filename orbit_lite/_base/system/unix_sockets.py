"""Listening on a Unix socket, whose file passes from a server to its successor."""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress

from orbit_lite._base.system import unix_family

#: The fewest characters in the hidden name of a socket that waits for its path.
_SHORTEST_HIDDEN_NAME = 8


class SocketFile:
    """The file of a Unix socket that has just been bound. Creating this raises OSError if there is no such file."""

    def __init__(self, path: str) -> None:
        self._path = _from_root(path)
        self._status = os.stat(path)

    def move_to(self, path: str) -> None:
        """Take over another path in the same folder, without a moment in which that has no socket. Raises OSError."""
        _check_replaceable(path)
        os.replace(self._path, path)
        self._path = _from_root(path)

    def remove(self) -> None:
        """Remove the file, unless a successor has taken its path over.

        Call this before the socket closes: afterwards the system may give the file's inode to the successor's.
        """
        with suppress(OSError):  # a file that stays does no harm, since the next server replaces it
            if os.path.samestat(os.stat(self._path), self._status):
                os.unlink(self._path)


def listen_at(path: str, backlog: int, mode: int | None = None) -> tuple[socket.socket, SocketFile | None]:
    """Return a socket that listens at a path, and its file. An abstract socket has none. Raises OSError.

    The socket takes the place of any other socket at that path, whether a server still listens there or not.

    Args:
        mode: the file's permissions. None leaves them to the umask.
    """
    is_abstract = path.startswith("\0")
    listener = socket.socket(unix_family())
    try:
        if not is_abstract:
            _check_replaceable(path)
            with suppress(FileNotFoundError):
                os.unlink(path)
        listener.bind(path)
        file = None if is_abstract else SocketFile(path)
        if mode is not None:
            os.chmod(path, mode)  # nobody can connect before `listen`
        listener.listen(backlog)
    except BaseException:
        listener.close()
        raise
    return listener, file


def hidden_path_for(path: str) -> str:
    """Return a new path beside `path`, at which a socket can wait until it moves there. Raises OSError if it cannot.

    The new path is no shorter, so binding it fails if `path` is too long for callers to connect.
    """
    _check_replaceable(path)
    folder, name = os.path.split(path)
    length = max(len(os.fsencode(name)), _SHORTEST_HIDDEN_NAME)
    return os.path.join(folder, f".{os.urandom(length).hex()}"[:length])


def _from_root(path: str) -> str:
    """Return a path that names the same file after the program has changed its folder."""
    return path if os.path.isabs(path) else os.path.join(os.getcwd(), path)


def _check_replaceable(path: str) -> None:
    """Raise OSError if anything but a socket has this path."""
    try:
        is_replaceable = stat.S_ISSOCK(os.stat(path).st_mode)
    except FileNotFoundError:
        is_replaceable = not os.path.islink(path)
    if not is_replaceable:
        raise OSError(errno.EADDRINUSE, "a file that is no socket has that path")
