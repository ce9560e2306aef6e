"""What the turns of an activation know about the place where they run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from orbit_lite._actors.mailbox import Mailbox, MailboxState
from orbit_lite.model import AddressableReference


@dataclass(eq=False, repr=False, slots=True)
class Host:
    """One instance of a durable actor on a node."""

    reference: AddressableReference
    #: None once the activation has ended, which breaks the cycle through the instance's context.
    instance: Any
    loop: asyncio.AbstractEventLoop
    mailbox: Mailbox
    #: The actor system, as in `ActorCall.owner`.
    owner: object
    #: Returns whether no other node may run the actor now.
    is_exclusive: Callable[[], bool]
    #: Gets the reason when the store has failed the activation, and must end it.
    on_lost: Callable[[str], None]
    #: Gets what a read of the running code has raised, and the `time.monotonic` of its start.
    on_failed_read: Callable[[BaseException, float], None] = lambda _error, _began: None

    def admits_tasks(self) -> bool:
        """Return whether the node may run the actor, and no transaction has locked it."""
        return self.mailbox.holder is None and self.is_exclusive()

    @property
    def is_deactivating(self) -> bool:
        """Whether the activation ends."""
        return self.mailbox.state is MailboxState.RETIRING
