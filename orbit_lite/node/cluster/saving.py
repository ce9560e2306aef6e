"""Lets a node give up its actors while it cannot save them in the database, and another member can.

If the database is down for all members, moving actors helps nobody, and would cancel their running steps. So each
member says in a tag whether it can save. A member that sees another member's "no" tries a write itself, because an idle
member would not notice an outage.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from orbit_lite.actors.store.postgres.store import PostgresStore
from orbit_lite.errors import OrbitError
from orbit_lite.node.cluster.ports import Membership
from orbit_lite.node.local import SAVES_TAG, LocalNode

_log = logging.getLogger("orbit_lite.node")

#: Seconds between two checks. The waits below count checks, so a blocked event loop does not use them up.
_LOOK: Final = 0.5
#: Checks without an answer of the database after which the node says "no".
_SILENT_LOOKS: Final = 3
#: Checks before the node gives up its actors. In a general outage, the others would have said "no" by then, too.
_LONELY_LOOKS: Final = 10


class SavingWatch:
    """Watches whether this node can write to the database, and tells the other members.

    If this node cannot write but another member can, this node gives up its durable actors.

    Args:
        withhold: called with True to keep the cluster from placing durable actors on this node, and with False to allow
            that again.
    """

    def __init__(
        self, node: LocalNode, membership: Membership, store: PostgresStore, withhold: Callable[[bool], None]
    ) -> None:
        self._node = node
        self._membership = membership
        self._store = store
        self._withhold = withhold

    async def run(self) -> NoReturn:
        """Keep checking whether this node can save to the database, and act on the result. Runs until cancelled.

        The result is published to the other members in the node's tag `SAVES_TAG`. If this node cannot save for a while
        but another member can, the node leaves its actors to the others. It accepts actors again once it can save.
        """
        directory = self._membership.directory
        earlier_end = directory.lease_ends  # as it was when the node last changed its answer
        silent = 0
        lonely = 0
        while True:
            await asyncio.sleep(_LOOK)
            silent = silent + 1 if time.monotonic() <= self._store.last_outage else 0
            can_save = silent < _SILENT_LOOKS
            if can_save != self._node._can_save:
                self._node._can_save = can_save
                self._membership.tell()
                earlier_end = directory.lease_ends
            # While the directory is down, too, the others cannot take back their "yes".
            is_heard = directory.lease_ends > earlier_end
            lonely = lonely + 1 if not can_save and is_heard and self._has_substitute() else 0
            if can_save:
                self._withhold(False)
            elif lonely >= _LONELY_LOOKS and self._store.problem and not self._node._lacks_records:
                _log.error("this node leaves its actors to members that can save them: %s", self._store.problem)
                self._withhold(True)

    async def second_others(self) -> NoReturn:
        """While any member reports that it cannot write to the database, keep testing whether this node can.

        Each test is a write. An idle node makes no other writes, so it would not notice an outage, and would keep
        reporting that it can write. Runs until cancelled.
        """
        directory = self._membership.directory
        while True:
            tags = [view.node.capabilities.tags for view in directory.members() if view.reachable]
            if any(tag.get(SAVES_TAG) == "no" for tag in tags):
                with suppress(OrbitError):  # `run` sees it
                    await self._store.database.confirm()
                await asyncio.sleep(2 * _LOOK)
            else:
                await directory.next_change()

    def _has_substitute(self) -> bool:
        """Return whether another member could take over durable actors from this node.

        That member must be active, report that it can write to the database, and host one of this node's durable types.
        """
        directory = self._membership.directory
        registry = self._node.registry
        definitions = filter(None, map(registry.get, registry.types))
        durable = {definition.name for definition in definitions if definition.state is not None}
        others = [view.node.capabilities for view in directory.members() if view.is_active and not view.is_self]
        return any(other.tags.get(SAVES_TAG) == "yes" and durable & set(other.addressable_types) for other in others)
