"""Finds the *onset* of a run's failure: the position after which the code has asked only for cleanup steps.

A retry of the run needs that position. The exception that ends the run may be a later one, raised by the cleanup.
"""

from __future__ import annotations

import asyncio
import sys


class Onsets:
    """Records when each exception first appeared in a workflow's code, to find where a run's failure began.

    The moment is recorded as a position in the run's sequence of outcomes, such as the results of its steps.
    """

    def __init__(self) -> None:
        #: By an exception's id: its position, and the exception itself, so that the id is not reused.
        self._seen: dict[int, tuple[int, BaseException]] = {}
        #: The position since which only cancelled tasks have asked for anything.
        self._cancelled: int | None = None

    def note(self, error: BaseException, position: int) -> None:
        """Record when the workflow's code gets an exception, unless that exception is recorded already.

        `position` gives that moment, as a point in the run's sequence of outcomes, such as the results of its steps.
        """
        self._seen.setdefault(id(error), (position, error))

    def note_request(self, position: int) -> None:
        """Record the exception that the workflow's code is handling, if any, when the code requests a step or a wait.

        Code handles an exception in an `except` or `finally` block. `position` is the point of the request in the run's
        sequence of outcomes, such as the results of its steps. The exception has appeared at that point or earlier.
        """
        error = sys.exception()
        if error is None:
            if self._cancelled != position:
                self._cancelled = None
            return
        self.note(error, position)
        if self._cancelled is None and isinstance(error, asyncio.CancelledError):
            self._cancelled = position

    def note_cancel(self, position: int) -> None:
        """Record that a postponed cancellation is now delivered to a task.

        The cancellation was postponed because the task was in a cleanup block, such as `finally`.

        Args:
            position: when the cancellation was requested, as a point in the run's sequence of outcomes, such as the
                results of its steps.
        """
        self._cancelled = min(position, self._cancelled or position)

    def onset_of(self, errors: list[BaseException], position: int) -> int:
        """Return the position in the run at which a failure began.

        Args:
            errors: the exception that has ended the code, with its causes, contexts and members; see `chain_of`.
            position: the position at which the code has ended.
        """
        positions = [self._seen[id(error)][0] for error in errors if id(error) in self._seen]
        positions.append(position if self._cancelled is None else self._cancelled)
        return min(positions)

    def clear(self) -> None:
        """Forget all exceptions, to break the reference cycles through their tracebacks."""
        self._seen.clear()
        self._cancelled = None


def chain_of(error: BaseException) -> list[BaseException]:
    """Return an exception and all exceptions that it leads to: causes, contexts, and members of groups, recursively."""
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
