"""Finds where the failure of a run began. All that the code has asked for since then was only cleanup.

A retry of the run needs that position. The exception that ends the run may be a later one, raised by the cleanup.
"""

from __future__ import annotations

import asyncio
import sys


class Onsets:
    """The positions at which the exceptions in a workflow's code were first seen."""

    def __init__(self) -> None:
        #: By its id, the position of each exception, and the exception, which keeps that id taken.
        self._seen: dict[int, tuple[int, BaseException]] = {}
        #: The position since which only cancelled tasks have asked for anything.
        self._cancelled: int | None = None

    def note(self, error: BaseException, position: int) -> None:
        """Note an exception that the code gets."""
        self._seen.setdefault(id(error), (position, error))

    def note_request(self, position: int) -> None:
        """Note that the running code asks for something, and which exception it handles, if any."""
        error = sys.exception()
        if error is None:
            if self._cancelled != position:
                self._cancelled = None
            return
        self.note(error, position)
        if self._cancelled is None and isinstance(error, asyncio.CancelledError):
            self._cancelled = position

    def note_cancel(self, position: int) -> None:
        """Note that a task gets a cancellation which it has deferred since a position."""
        self._cancelled = min(position, self._cancelled or position)

    def onset_of(self, errors: list[BaseException], position: int) -> int:
        """Return where a failure began.

        Args:
            errors: the `chain_of` the exception that has ended the code.
            position: where the code has ended.
        """
        positions = [self._seen[id(error)][0] for error in errors if id(error) in self._seen]
        positions.append(position if self._cancelled is None else self._cancelled)
        return min(positions)

    def clear(self) -> None:
        """Forget the exceptions. Their tracebacks lead back to this object."""
        self._seen.clear()
        self._cancelled = None


def chain_of(error: BaseException) -> list[BaseException]:
    """Return an exception with its causes, its contexts and its members, however deep."""
    chain: dict[int, BaseException] = {}
    unvisited: list[BaseException | None] = [error]
    while unvisited:
        link = unvisited.pop()
        if link is None or id(link) in chain:
            continue
        chain[id(link)] = link
        unvisited += (link.__cause__, link.__context__)
        if isinstance(link, BaseExceptionGroup):
            unvisited += link.exceptions
    return list(chain.values())
