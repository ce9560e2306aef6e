"""Keeps descriptors from forked children: a lock, or a pipe whose closing shows that this process has ended."""

from __future__ import annotations

import os

from orbit_lite._base.system import in_forked_child

_private: set[int] = set()


def keep_private(descriptor: int) -> int:
    """Register a descriptor that forked children must not keep open, and return it. Close it by `close_private`."""
    _private.add(descriptor)
    return descriptor


def close_private(descriptor: int) -> None:
    """Close a descriptor that `keep_private` has registered."""
    _private.discard(descriptor)
    os.close(descriptor)


def _let_go() -> None:
    """In a forked child, redirect the descriptors that `keep_private` has registered to the null device.

    Closing them here would free their numbers for other files. The code that opened the descriptors may close them
    later too, and would then close one of those other files by mistake.
    """
    if not _private:
        return
    nowhere = os.open(os.devnull, os.O_RDWR)
    while _private:
        os.dup2(nowhere, _private.pop(), inheritable=False)
    os.close(nowhere)


in_forked_child(_let_go)
