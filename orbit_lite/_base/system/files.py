"""Syncs, locks, owners and names of files.

Windows neither replaces nor deletes a file that is open, and a reader can also keep writers out. Virus scanners and
copies open any file at any time, so what they can disturb goes through `patiently`.
"""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from orbit_lite._base.system import IS_WINDOWS

_T = TypeVar("_T")

#: The flag without which `os.open` changes line ends on Windows.
BINARY: Final[int] = getattr(os, "O_BINARY", 0)
#: Seconds for which `patiently` tries.
MAX_WAIT = 2.0
#: Seconds between two of its attempts.
_PAUSE: Final = 0.02
#: The byte that stands for a file's lock on Windows, where nobody else can read a locked byte.
_LOCKED_BYTE: Final = 2**31 - 2
#: What a file system of macOS answers if it cannot flush its drive, such as a network share.
_NO_FULL_SYNC: Final = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)
#: Names that Windows refuses, shortens, or takes for a device or for a hidden stream of another file.
_NO_WINDOWS_NAME: Final = re.compile(
    r'[<>:"|?*\0-\x1f]|[. ]\Z|\A(CON|PRN|AUX|NUL|COM[1-9]|LPT[1-9]) *(\.|\Z)', re.IGNORECASE
)


class InUse(PermissionError):
    """Windows kept refusing access to a file. Usually another program has it open, so a later attempt may work."""


def patiently(action: Callable[[], _T]) -> _T:
    """Call `action`, which accesses a file, and return its result.

    On Windows, retry for a while after a PermissionError, because another program may have the file open. Raises InUse
    if that error persists, and OSError for other failures.
    """
    deadline = time.monotonic() + MAX_WAIT
    while True:
        try:
            return action()
        except PermissionError as error:
            if not IS_WINDOWS:
                raise
            if time.monotonic() >= deadline:
                reason = "another program has the file open, or it may not be changed"
                raise InUse(errno.EACCES, reason, error.filename2 or error.filename) from error
        time.sleep(_PAUSE)


def replace(draft: Path, path: Path) -> None:
    """Atomically rename the closed file `draft` to `path`, replacing any file there. Raises InUse, OSError."""
    patiently(partial(draft.replace, path))


def check_name(path: Path) -> None:
    """Raise OSError if this system cannot create a file or folder of exactly this name."""
    if IS_WINDOWS and path.name != ".." and _NO_WINDOWS_NAME.search(path.name):
        rules = 'it has none of <>:"|?*, ends in no dot or blank, and is no device such as CON or NUL'
        raise OSError(errno.EINVAL, f"{path.name!r} is no name for a file on Windows, where {rules}", str(path))


# ---------------------------------------------------------------- syncs


def sync_whole(descriptor: int) -> None:
    """Make a file durable, with its owner and times. On Windows it must be open for writing. Raises OSError."""
    if sys.platform == "darwin":
        import fcntl  # noqa: PLC0415

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # fsync leaves the data in the drive's cache
        except OSError as error:
            if error.errno not in _NO_FULL_SYNC:
                raise
        else:
            return
    os.fsync(descriptor)


#: Make a file's content and size durable, without its times where the system allows that. Raises OSError.
sync: Final[Callable[[int], None]] = sync_whole if sys.platform == "darwin" else getattr(os, "fdatasync", sync_whole)


def sync_directory(path: Path) -> None:
    """Sync a directory, so that the creation, renaming or deletion of its files survives a crash.

    This does nothing on Windows, which cannot open directories. There, NTFS records these changes in its journal.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except PermissionError:
        return
    try:
        sync_whole(descriptor)
    finally:
        os.close(descriptor)


# ---------------------------------------------------------------- locks and owners

if sys.platform == "win32":
    import msvcrt

    def take_lock(descriptor: int) -> None:
        """Lock an open file until it is closed. Raises BlockingIOError if somebody else has the lock, and OSError."""
        position = os.lseek(descriptor, 0, os.SEEK_CUR)
        try:
            os.lseek(descriptor, 0, os.SEEK_SET)  # earlier releases lock the first byte
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
            msvcrt.locking(descriptor, msvcrt.LK_UNLCK, 1)
            os.lseek(descriptor, _LOCKED_BYTE, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except PermissionError as error:
            raise BlockingIOError(errno.EAGAIN, "the file is locked") from error
        finally:
            os.lseek(descriptor, position, os.SEEK_SET)

    def user_id() -> int | None:
        """Return the id of this process's user; None on Windows, where files have access lists instead of modes."""
        return None

    def give_file(descriptor: int, owner: os.stat_result) -> None:
        """Change an open file's owner to the owner in a `stat` result. Does nothing on Windows. Raises OSError."""

    def give_entry(name: str, folder: int, owner: os.stat_result) -> None:
        """Change the owner of the file or folder `name` to the owner in a `stat` result. Does nothing on Windows.

        `folder` is the descriptor of the parent folder. Symbolic links are not followed. Raises OSError.
        """

    def owned_by_root(top: Path) -> Iterator[tuple[Path, str, int]]:
        """Yield the folders and files below `top` that the user root owns, as (path, name, descriptor of its folder).

        It follows no symbolic link, and skips files with several hard links. It yields nothing on Windows.
        """
        yield from ()

else:
    import fcntl

    def take_lock(descriptor: int) -> None:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def user_id() -> int | None:
        return os.geteuid()

    def give_file(descriptor: int, owner: os.stat_result) -> None:
        os.fchown(descriptor, owner.st_uid, owner.st_gid)

    def give_entry(name: str, folder: int, owner: os.stat_result) -> None:
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)

    def owned_by_root(top: Path) -> Iterator[tuple[Path, str, int]]:
        for folder, _, names, descriptor in os.fwalk(top) if top.is_dir() else ():
            for name in (".", *names):
                with suppress(FileNotFoundError):
                    about = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
                    if about.st_uid == 0 and (name == "." or about.st_nlink == 1):
                        yield Path(folder, name), name, descriptor


def settings_folder(program: str) -> str:
    """Return the folder in which a program keeps this user's settings: ~/.PROGRAM, or on Windows in APPDATA."""
    return os.path.expandvars(rf"%APPDATA%\{program}") if IS_WINDOWS else os.path.expanduser(f"~/.{program}")


def mode_allows(about: os.stat_result, permissions: int) -> bool:
    """Return whether a `stat` result describes a regular file that has any of these permission bits.

    The result is always False on Windows, where `st_mode` does not reflect the real permissions.
    """
    return not IS_WINDOWS and stat.S_ISREG(about.st_mode) and bool(about.st_mode & permissions)
