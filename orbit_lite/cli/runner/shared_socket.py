"""The Unix socket on which all workers of `orbit-lite run` accept connections."""

from __future__ import annotations

import os

from orbit_lite._base.system.sockets import BACKLOG
from orbit_lite._base.system.unix_sockets import hidden_path_for, listen_at
from orbit_lite.rpc.server.binding import ListenError


class SharedSocket:
    """A Unix socket that has a hidden name until its workers serve. Creating it raises IoError.

    So a server that runs at the path keeps its callers while the workers start, and also if they fail to.

    Args:
        mode: the permissions of the socket's file. None leaves them to the umask.

    Attributes:
        listener: the listening socket.
    """

    def __init__(self, path: str, mode: int | None) -> None:
        self._path = path
        self._supervisor = os.getpid()
        try:
            self.listener, self._file = listen_at(hidden_path_for(path), BACKLOG, mode)
        except OSError as error:
            raise ListenError.of(error, path) from error

    def take_path(self) -> None:
        """Let callers reach this socket at its path. Raises IoError."""
        try:
            if self._file is not None:
                self._file.move_to(self._path)
        except OSError as error:
            raise ListenError.of(error, self._path) from error

    def close(self) -> None:
        """Close the socket. The supervisor also removes its file, unless a successor has taken the path over."""
        if self._file is not None and os.getpid() == self._supervisor:  # a forked worker exits through here, too
            self._file.remove()
        self.listener.close()
