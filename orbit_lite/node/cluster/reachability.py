"""Finds out whether the other members reach a node at the address that it advertises.

A node registers in etcd or PostgreSQL without any member calling it. Calling itself would prove nothing, because its
address may work only from its own container. So the node asks a member to call back, as `doctor` does.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, NoReturn

from orbit_lite.directory.etcd.directory import EtcdDirectory
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model import NodeInfo
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.node.local import LocalNode

_log = logging.getLogger("orbit_lite.node")

#: Seconds before each round of questions: normally, and once the node has reported that it is unreachable.
_PAUSE: Final = 1.0
_LONG_PAUSE: Final = 5.0
#: Seconds for a member's answer.
_PATIENCE: Final = 10.0
#: The most members that a round asks. One is not enough, since the fault may be that member's.
_WITNESSES: Final = 2


class Reachability:
    """Checks that other members can call this node.

    The check is repeated each time that the node gets a new lease (its permission to run actors). The node may have
    lost the previous lease because it was unreachable.
    """

    def __init__(self, node: LocalNode, directory: EtcdDirectory) -> None:
        #: Why the others cannot call this node; empty: they can, or nobody has tried.
        self.problem = ""
        self._node = node
        self._directory = directory

    async def watch(self) -> NoReturn:
        """Check that other members can call this node, each time that it has registered in the directory.

        The attribute `problem` says why they cannot, or is empty. Runs until cancelled.
        """
        session = self._directory.session
        checked_registration = 0
        suspicion = ""
        while True:
            while session.holdings.life in (0, checked_registration) or not (self.problem or self._witnesses()):
                await session.next_change()
            await asyncio.sleep(_LONG_PAUSE if self.problem else _PAUSE)
            registration = session.holdings.life
            failure = await self._ask_round()
            if failure == "":
                checked_registration = registration
            if not failure:
                self.problem = ""
            elif suspicion and not self.problem:  # a single failure may come from a busy moment
                self.problem = (
                    f"other members cannot reach this node at {self._node.info.url}: correct --advertise, --bind or "
                    f"the firewall ({failure})"
                )
                _log.error("%s", self.problem)
            suspicion = failure or ""

    def _witnesses(self) -> list[NodeInfo]:
        """Return the members that will be asked to call this node, as a test of whether it can be reached.

        They are the few members just before this node in the order of node ids. In a large cluster, each member calls
        only the members that come after it. So these are the members that call this node anyway.
        """
        others = [view.node for view in self._directory.members() if view.is_active and not view.is_self]
        others.sort(key=lambda node: node.id < self._node.node_id)
        return others[-_WITNESSES:]

    async def _ask_round(self) -> str | None:
        """Ask a few members whether they can reach this node.

        Returns:
            "" if at least one member can reach it. A description of the failure if members have tried, and none has
            succeeded. None if no member has reported an attempt.
        """
        name = str(self._node.node_id)
        failure = None
        for witness in self._witnesses():
            try:
                client = DiagnosisClient(self._node.pool.channel(witness.url, retry=False))
                found = await client.examine(timeout=_PATIENCE)
            except OrbitError as error:
                _log.debug("= %s does not say whether it reaches this node: %s", witness.id, error)
                continue
            for contact in found.contacts:
                if contact.node_id == name:
                    if contact.answers == name:
                        return ""
                    failure = quote(f"{witness.id}: {contact.error or f'{contact.answers} answers there'}", 500)
        return failure
