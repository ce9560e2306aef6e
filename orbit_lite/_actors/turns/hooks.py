"""How a feature of a higher floor takes part in an activation, which knows nothing of that feature."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod

from orbit_lite._actors.turns.buffer import Changes
from orbit_lite.model import Change


class Attachment(ABC):
    """What a feature keeps in memory for one activation; see `Turns.attachment`."""

    __slots__ = ()

    @abstractmethod
    def close(self) -> None:
        """Stop all work in the background, because the activation ends. Its last hook has not run yet."""


class Observer(ABC):
    """Hears of each commit of one activation; see `Commits.observer`."""

    __slots__ = ()

    @property
    @abstractmethod
    def is_used(self) -> bool:
        """Whether anyone listens, so that the actor is not idle."""

    @abstractmethod
    def note(self, change: Change, commit: asyncio.Future[None] | None, deleted_rows: Changes) -> None:
        """Hear of a change before the activation builds on it.

        Args:
            change: what is committed.
            commit: done when the change is durable; None: it is already.
            deleted_rows: what the turn had written when it deleted the state.
        """

    @abstractmethod
    def close(self) -> None:
        """Note that no more commits follow. It may be called more than once."""
