"""Receives a records file from another member or a backup. It is written as a draft, and renamed once it is whole."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from orbit_lite._base.files import free_bytes
from orbit_lite._base.system.files import replace, sync, sync_directory
from orbit_lite._base.text import megabytes
from orbit_lite.actors.store.sqlite.copies import DRAFT

#: The suffixes of a database's file and of the files that SQLite puts beside it.
COMPANIONS: Final = ("", "-wal", "-shm")
#: The share of a copy's size that must stay free beside it, for the log.
_MARGIN: Final = 0.05
#: Bytes of a draft between two syncs. One sync of the whole draft would delay the syncs of the log.
_SYNC_BYTES: Final = 32 << 20


@contextmanager
def draft_in(folder: Path | None) -> Iterator[Path]:
    """Yield the path of an empty temporary file, and delete the file at the end. Raises OSError.

    The file is closed, because Windows lets nobody open a temporary file a second time.

    Args:
        folder: Where to make the file; None for the system's temporary folder.
    """
    descriptor, name = tempfile.mkstemp(prefix=DRAFT, dir=folder)
    os.close(descriptor)
    try:
        yield Path(name)
    finally:
        delete(Path(name))


def must_delete(path: Path, size: int) -> bool:
    """Return whether the database at `path` must be deleted to make room for a new one of `size` bytes.

    The old database may stay if the disk has twice `size` bytes free.

    Raises:
        OSError: The disk is too small even without the old database.
    """
    free = free_bytes(path.parent)
    if free >= 2 * size:
        return False
    room = free + sum(file.stat().st_size for file in _files_of(path) if file.exists())
    needed = size * (1 + _MARGIN)
    if room < needed:
        raise OSError(
            errno.ENOSPC,
            f"the records of actors need {megabytes(needed)} in {path.parent}, and its disk has room for "
            f"{megabytes(room)}: free some space, or use a larger disk",
        )
    return True


def write_draft(draft: Path, pieces: Iterable[bytes]) -> None:
    """Write the pieces to a file, durably. Raises OSError, and what `pieces` raises."""
    with draft.open("wb") as file:
        synced = 0
        for piece in pieces:
            file.write(piece)
            if file.tell() - synced >= _SYNC_BYTES:
                synced = file.tell()
                sync(file.fileno())
        file.flush()
        sync(file.fileno())


def put_in_place(draft: Path, path: Path) -> None:
    """Rename the synced database `draft` to `path`. The writers of both must have closed them. Raises OSError."""
    if Path(f"{path}-wal").exists():  # an export still reads the old one, whose frames must not reach the new one
        delete(path)
        sync_directory(path.parent)
    replace(draft, path)
    sync_directory(path.parent)


def delete(path: Path) -> None:
    """Delete a database with its -wal and -shm files, if they exist. Raises OSError.

    The main file goes first, because it would be incomplete without the others.
    """
    for file in _files_of(path):
        file.unlink(missing_ok=True)


def _files_of(path: Path) -> list[Path]:
    return [Path(f"{path}{ending}") for ending in COMPANIONS]
