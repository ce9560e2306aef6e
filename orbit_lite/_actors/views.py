"""Reports of an actor system about its actors."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_lite.model import AddressableReference

__all__ = ["ActorView", "ActorsDrained"]


@dataclass(frozen=True, slots=True)
class ActorView:
    """An actor as operators see it.

    state: a MailboxState's value. mailbox_depth: calls that wait. idle: seconds since the last call ended, 0 while one
    runs. method: the one that runs. transaction: id of the one that holds the actor. waited: seconds that the next call
    has waited.
    """

    reference: AddressableReference
    state: str
    mailbox_depth: int
    calls: int
    idle: float
    method: str = ""
    transaction: str = ""
    waited: float = 0.0


@dataclass(frozen=True, slots=True)
class ActorsDrained:
    """What a drain did: calls that ended by themselves, calls that were cut off, actors deactivated."""

    finished: int = 0
    cancelled: int = 0
    deactivated: int = 0
