"""The result of a `close` that acts at once, and that a program may also await."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any


class Closing:
    """Awaiting this waits until an object has closed. Unlike a coroutine, it need not be awaited.

    A method that returns it is annotated with `Any`. Type checkers then accept both ways to call the method, and an
    override that returns None.
    """

    __slots__ = ("_wait_closed",)

    def __init__(self, wait_closed: Callable[[], Awaitable[None]]) -> None:
        self._wait_closed = wait_closed

    def __await__(self) -> Generator[Any, None, None]:
        return self._wait_closed().__await__()

    def __bool__(self) -> bool:
        """Be false like None, so that an `__exit__` that returns the result of `close` swallows no exception."""
        return False
