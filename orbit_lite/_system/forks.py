"""Descriptors that a forked child must not hold: a lock, or a pipe whose end tells that this process has ended."""

from __future__ import annotations

import os

from orbit_lite._system import in_forked_child

_private: set[int] = set()


def keep_private(descriptor: int) -> int:
    """Keep a descriptor from all children that are forked from now on, and return it. Close it by `close_private`."""
    _private.add(descriptor)
    return descriptor


def close_private(descriptor: int) -> None:
    """Close such a descriptor."""
    _private.discard(descriptor)
    os.close(descriptor)


def _let_go() -> None:
    """Let the numbers lead nowhere. They stay taken, because their owners may still close them."""
    if not _private:
        return
    nowhere = os.open(os.devnull, os.O_RDWR)
    while _private:
        os.dup2(nowhere, _private.pop(), inheritable=False)
    os.close(nowhere)


in_forked_child(_let_go)
