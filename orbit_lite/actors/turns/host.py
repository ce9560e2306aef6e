"""The interface through which an actor's turns reach its instance, event loop, mailbox and node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from orbit_lite.actors.mailbox import Mailbox, MailboxState
from orbit_lite.model import AddressableReference


@dataclass(eq=False, repr=False, slots=True)
class Host:
    """The surroundings of one activation of a durable actor: its instance, event loop, mailbox and node."""

    reference: AddressableReference
    #: None once the activation has ended, which breaks the cycle through the instance's context.
    instance: Any
    loop: asyncio.AbstractEventLoop
    mailbox: Mailbox
    #: The actor system, as in `ActorCall.owner`.
    owner: object
    #: Returns whether this node is the only node that may run the actor now.
    is_exclusive: Callable[[], bool]
    #: Is called with the reason when the store has failed the activation. It must end the activation.
    on_lost: Callable[[str], None]
    #: Is called with the error of a failed read from the store, and the `time.monotonic` at which the read began.
    on_failed_read: Callable[[BaseException, float], None] = lambda _error, _began: None

    def admits_tasks(self) -> bool:
        """Return whether the actor's ownership and locks allow a background task to change the actor now.

        They do if this node still has the exclusive right to run the actor, and no transaction has locked the actor.
        """
        return self.mailbox.holder is None and self.is_exclusive()

    @property
    def is_deactivating(self) -> bool:
        """Whether the actor is being deactivated."""
        return self.mailbox.state is MailboxState.RETIRING
