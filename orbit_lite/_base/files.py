"""Writes files and folders so that their names survive a crash, and their links and owners stay."""

from __future__ import annotations

import errno
import os
import secrets
import shutil
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from orbit_lite._base.system.files import (
    check_name,
    give_entry,
    give_file,
    owned_by_root,
    patiently,
    replace,
    sync_directory,
    sync_whole,
    user_id,
)
from orbit_lite._base.system.shell import shell_word
from orbit_lite.errors import IoError, OrbitError


def make_directory(path: Path, *, mode: int = 0o777) -> None:
    """Create the directory and its missing parents, durably. Raises OSError.

    Args:
        mode: the directory's permissions. They are not applied to the parents.
    """
    if not path.is_dir():
        if path.is_symlink() and not path.exists():  # its disk may not be mounted
            raise FileNotFoundError(errno.ENOENT, f"the link {path} leads to {path.readlink()}, which does not exist")
        check_name(path)
        make_directory(path.parent)
        path.mkdir(mode, exist_ok=True)
        sync_directory(path.parent)


@contextmanager
def replacing(path: Path, *, follows: bool = True) -> Iterator[IO[bytes]]:
    """Open a temporary file that durably replaces `path` when the block ends without an error. Raises OSError.

    The new file is readable only by its owner, because it has the content of a store, or a key. If root replaces a
    file, the new file gets the old file's owner, except in a folder that everybody may write to.

    The temporary name is random. So nobody can create that file in advance, and several processes can replace the same
    `path` at once.

    Args:
        follows: if true and `path` is a symbolic link, replace the link's target. If true and `path` is a pipe or a
            device, write to it directly. If false, replace the link, pipe or device itself.
    """
    old = None
    if str(path).lower() != os.devnull:
        check_name(path)
    with suppress(FileNotFoundError):
        if follows and _is_planted(path):
            raise PermissionError(errno.EACCES, "it is another user's link or pipe, in a folder that all may write to")
        old = path.stat(follow_symlinks=follows)
    if follows:
        if old is not None and not stat.S_ISREG(old.st_mode):
            with path.open("wb") as stream:
                yield stream
            return
        path = path.resolve()
    draft = path.with_name(f"{path.name}.{secrets.token_hex(4)}.new")
    try:
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            if old is not None and _may_give_away(path.parent):
                with suppress(OSError):  # a file system without owners, or a container without the right
                    give_file(file.fileno(), old)
            yield file
            file.flush()
            sync_whole(file.fileno())
        replace(draft, path)
        sync_directory(path.parent)
    finally:
        patiently(partial(draft.unlink, missing_ok=True))


def _is_planted(path: Path) -> bool:
    about = path.lstat()
    is_foreign = about.st_uid not in (0, user_id())  # on Windows, each file seems to be root's
    return is_foreign and not stat.S_ISREG(about.st_mode) and bool(path.parent.stat().st_mode & stat.S_IWOTH)


def _may_give_away(folder: Path) -> bool:
    """Return whether this process may give a new file in this folder the owner of the file that it replaces.

    Only root can do that. It is also unsafe in a folder that everybody may write to, such as /tmp: any user could
    create the old file there, and so become the owner of the new file.
    """
    return user_id() == 0 and not folder.stat().st_mode & stat.S_IWOTH


@contextmanager
def keeping_owner(folder: Path) -> Iterator[None]:
    """When running as root, give the files that the block creates in a folder to that folder's owner.

    If the folder does not exist yet, the owner of its nearest existing parent counts. Without this, a service could not
    open its data after `sudo orbit-lite restore`. Raises IoError.
    """
    with as_io_error(folder):
        nested = [folder := Path(os.path.realpath(folder)), *folder.parents]
        depth = next(depth for depth, one in enumerate(nested) if os.path.exists(one))
        owner, top = nested[depth].stat(), nested[max(0, depth - 1)]
        is_needed = owner.st_uid != 0 and _may_give_away(nested[depth])
        before = {path for path, _, _ in owned_by_root(top)} if is_needed else set()
    try:
        yield
    finally:
        with as_io_error(top, f"Give it to its service: chown -R {owner.st_uid}:{owner.st_gid} {shell_word(top)}"):
            for path, name, parent in owned_by_root(top) if is_needed else ():
                if path not in before:
                    give_entry(name, parent, owner)


def put_in_place(draft: Path, path: Path) -> None:
    """Sync the closed file `draft` to disk, rename it to `path`, and sync the directory. Raises OSError."""
    with draft.open("r+b") as file:
        sync_whole(file.fileno())
    replace(draft, path)
    sync_directory(path.parent)


def free_bytes(folder: Path) -> int:
    """Return the free bytes on a folder's disk, or `sys.maxsize` if its file system does not tell. Raises OSError."""
    usage = shutil.disk_usage(folder)
    return usage.free if usage.total else sys.maxsize


@contextmanager
def as_io_error(subject: object, advice: str = "") -> Iterator[None]:
    """Convert an OSError in the block to an IoError that names its subject, such as a file, and adds the advice."""
    try:
        yield
    except OrbitError:
        raise
    except OSError as error:
        raise IoError(f"{subject}: {error.strerror or error}{advice and f'. {advice}'}") from error
