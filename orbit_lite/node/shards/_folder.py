"""The temporary folder with the Unix sockets of a node's shards.

If all processes of a node are killed at once, none can remove it. So its node holds a lock in it, which ends with the
process, and each node that starts removes the folders whose lock is free.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

__all__ = ["socket_folder"]

_PREFIX: Final = "orbit-shards-"
_LOCK: Final = "lock"
#: Most bytes of a temporary folder's path that leave room for ours: a socket's path has about 100.
_LONGEST_PARENT: Final = 64


@contextmanager
def socket_folder(data_dir: Path | None) -> Iterator[str]:
    """Yield a new folder that only this user can enter, and remove it afterwards. Raises OSError."""
    import fcntl  # noqa: PLC0415  # Windows has none, and no shards

    try:
        parent = tempfile.gettempdir()
    except FileNotFoundError:  # in a container whose root is read-only
        parent = os.path.abspath(data_dir or "")
    if len(os.fsencode(parent)) > _LONGEST_PARENT:
        parent = "/tmp"  # noqa: S108  # the folder's name is random
    for other in Path(parent).glob(f"{_PREFIX}*"):
        # Earlier releases take no lock, so a folder without the file may be in use.
        with suppress(OSError):
            if not other.is_symlink() and other.stat().st_uid == os.geteuid():
                with (other / _LOCK).open("r+b") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(other)
    with tempfile.TemporaryDirectory(prefix=_PREFIX, dir=parent) as folder, Path(folder, "new").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        Path(folder, "new").rename(Path(folder, _LOCK))  # so nobody finds it unlocked
        yield folder
