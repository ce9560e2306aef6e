"""What a store needs of the file system: file names that survive a crash, and one owner at a time.

Use local file systems only: on NFS and the like, neither locks nor syncs are reliable.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from orbit_lite._base.system.files import take_lock
from orbit_lite._base.system.forks import close_private, keep_private
from orbit_lite.errors import OrbitError
from orbit_lite.raft import StoreFailed, StoreLocked


class Lock:
    """An exclusive lock on a file, held until `release` or the end of the process. A forked child does not hold it.

    It uses flock, not fcntl's record locks: those would let the same process in twice, and vanish when any descriptor
    of the file is closed.

    Args:
        is_writable: Whether to open the file for writing, and create it if it is missing.
    """

    def __init__(self, path: Path, *, is_writable: bool = True) -> None:
        """Take the lock without waiting. Raises StoreLocked if it is taken, and StoreFailed for other errors."""
        with as_store_failure(path), ExitStack() as opened:
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT if is_writable else os.O_RDONLY, 0o600)
            keep_private(self._descriptor)
            opened.callback(self.release)
            try:
                take_lock(self._descriptor)
            except (BlockingIOError, PermissionError):
                problem = f"{path.parent} is open in another process, or twice in this one: close it there first"
                raise StoreLocked(problem) from None  # the system's error says less
            opened.pop_all()

    def release(self) -> None:
        close_private(self._descriptor)


@contextmanager
def as_store_failure(path: object) -> Iterator[None]:
    """Convert an OSError within the block to a StoreFailed that names `path`."""
    try:
        yield
    except OrbitError:
        raise
    except OSError as error:
        raise StoreFailed(f"{path}: {error}") from error
