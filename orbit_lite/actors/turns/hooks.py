"""Interfaces through which higher layers, such as workflows and subscriptions, take part in an activation.

With them, this package needs no import of those layers.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod

from orbit_lite.actors.turns.buffer import Changes
from orbit_lite.model.records import Change


class Attachment(ABC):
    """An object that a higher layer, such as workflows, keeps in memory for one activation (`Turns.attachment`)."""

    __slots__ = ()

    @abstractmethod
    def close(self) -> None:
        """Stop all work in the background, because the activation ends. This runs before `on_deactivate`."""


class Observer(ABC):
    """A listener that is notified of each commit of one activation (`Commits.observer`)."""

    __slots__ = ()

    @property
    @abstractmethod
    def is_used(self) -> bool:
        """Whether the observer has subscribers, in which case the actor does not count as idle."""

    @abstractmethod
    def note(self, change: Change, commit: asyncio.Future[None] | None, deleted_rows: Changes) -> None:
        """Receive a change that is being committed, before later calls of the actor can see it.

        Args:
            change: the change.
            commit: a future that is done when the change is durable, or None if it is durable already.
            deleted_rows: if the turn has deleted the actor's state, the uncommitted changes to rows that this deletion
                has discarded.
        """

    @abstractmethod
    def close(self) -> None:
        """Note that no more commits follow. It may be called more than once."""
