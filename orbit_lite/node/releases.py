"""Keeps a node from running beside a member that is older than the last release.

Only a running process is evidence. A member's record outlasts a full stop, and comes back with a backup. So the node
asks each member that may be too old for its release, and judges only the answers.

The process that has started later gives way. An old process cannot do that, so the running nodes only report it.
Otherwise one forgotten machine could stop a whole cluster.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.errors import ConfigurationError, OrbitError, quote
from orbit_lite.model import Directory, NodeId
from orbit_lite.model.formats import LAST_RELEASE, RELEASED, steps_version
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.reports import NodeReport
from orbit_lite.node.cluster.consensus import NodeConsensus, ReplicatedState
from orbit_lite.node.hosting import running_members
from orbit_lite.node.local import LocalNode
from orbit_lite.node.part import Part
from orbit_lite.rpc import Unimplemented

_log = logging.getLogger("orbit_lite.node")

#: Seconds for a member to answer, and until a member without a final answer is asked again.
_PATIENCE: Final = 2.0
_PAUSE: Final = 1.0


class _Member(NamedTuple):
    id: NodeId
    url: str


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


def problem_with(report: NodeReport) -> str:
    """Return why this version cannot run beside the node that has sent this report, and what to do; "" if it can."""
    node = f"node {report.node.id} at {quote(report.node.url)}"
    if () < _numbers(report.version) < _numbers(LAST_RELEASE):
        return (
            f"{node} runs release {quote(report.version)}, and this version runs only beside {LAST_RELEASE} or later: "
            "stop all nodes, upgrade them all, and then start them on their data"
        )
    if steps_version(report.node.capabilities.tags) < RELEASED[LAST_RELEASE]["steps"]:
        return (
            f"{node} has a `compatible_with` before {LAST_RELEASE}, which this version cannot keep to: "
            f"first restart the nodes of {LAST_RELEASE} without that setting"
        )
    return ""


class ReleaseCheck:
    """Asks other nodes for their releases, and stops this node if it has started beside one that is too old.

    Args:
        drain: makes the node give up its actors.

    Attributes:
        before_join: the component that checks the nodes in `join`, so that a newcomer leaves an old cluster unchanged.
        watch: the component that checks the members of the directory.
    """

    def __init__(
        self,
        node: LocalNode,
        directory: Directory,
        raft: ReplicatedState | None,
        drain: Callable[[], Awaitable[object]],
    ) -> None:
        self._node = node
        self._directory = directory
        self._raft = raft
        self._drain = drain
        self._began = time.monotonic()
        self._accepted: set[_Member] = set()
        #: The problem with each member that is too old, and has started after this node.
        self._intruders: dict[_Member, str] = {}
        self._tasks = Tasks()
        self.before_join = Part("release of the cluster", start=self._check_contacts)
        self.watch = Part("releases of the members", start=self._start, close=self._tasks.cancel)

    def warnings(self) -> list[str]:
        """Return a sentence for each member that is too old."""
        return [*self._intruders.values()]

    async def _check_contacts(self) -> None:
        """Raise ConfigurationError if this node is about to join a cluster through a node that is too old."""
        if isinstance(self._raft, NodeConsensus) and self._raft.store.is_empty:
            await gather(*map(self._check_contact, self._node.config.join))

    async def _check_contact(self, url: str) -> None:
        try:
            async with asyncio.timeout(_PATIENCE), self._node.pool.reserve(url) as channel:
                report = await AdminClient(channel).status()
        except (OrbitError, TimeoutError):
            return  # `watch` asks again once this node has joined
        if report.cluster_id == self._node.config.cluster_id and (problem := problem_with(report)):
            raise ConfigurationError(problem)

    def _start(self) -> None:
        self._tasks.spawn(self._run(), "check the members' releases")

    def _doubtful(self) -> set[_Member]:
        """Return the other members, except those whose tags show that they are as new as the last release."""
        accepted = RELEASED[LAST_RELEASE]["steps"]
        return {
            _Member(node.id, node.url)
            for node in running_members(self._directory.members)
            if node.id != self._node.node_id and steps_version(node.capabilities.tags) < accepted
        }

    async def _run(self) -> None:
        while self._node._refusal is None:
            doubtful = self._doubtful()
            self._accepted &= doubtful
            self._intruders = {member: text for member, text in self._intruders.items() if member in doubtful}
            if open_cases := doubtful - self._accepted:
                await gather(*map(self._check, open_cases))
                await asyncio.sleep(_PAUSE)
            else:
                await self._directory.next_change()

    async def _check(self, member: _Member) -> None:
        with suppress(OrbitError, TimeoutError):  # it may be down for good, and its record then expires
            if (report := await self._ask_if_too_old(member)) is not None:
                await self._refuse(member, report)

    async def _ask_if_too_old(self, member: _Member) -> NodeReport | None:
        """Return a member's report if it is too old, and proves to be in this cluster. Raises OrbitError."""
        async with asyncio.timeout(_PATIENCE), self._node.pool.reserve(member.url) as channel:
            client = AdminClient(channel)
            try:
                report = await client.status()
            except Unimplemented:  # an Orbit-RS node
                report = None
            if report is None or not problem_with(report):
                self._accepted.add(member)
                self._intruders.pop(member, None)
                return None
            if (report.node.id, report.cluster_id) != (member.id, self._node.config.cluster_id):
                return None
            return report if self._shares_log(member) or await self._is_listed_by(client) else None

    def _shares_log(self, member: _Member) -> bool:
        transport = None if self._raft is None else self._raft.transport
        if self._raft is None or transport is None or member.id not in self._raft.consensus.get_cluster_nodes():
            return False
        return transport.addresses().get(member.id) == member.url

    async def _is_listed_by(self, client: AdminClient) -> bool:
        """Return whether a node counts this one as a member. The original of a restored or copied cluster does not."""
        own = self._node.info
        return any(
            view.reachable and (view.node.id, view.node.url) == (own.id, own.url) for view in await client.nodes()
        )

    async def _refuse(self, member: _Member, report: NodeReport) -> None:
        node, problem = self._node, problem_with(report)
        if report.uptime < time.monotonic() - self._began:
            if member not in self._intruders:
                self._intruders[member] = f"{problem}. Until that node stops, it can misread this cluster's data"
                _log.error("%s", self._intruders[member])
        elif node._refusal is None:
            node.refuse_to_run(ConfigurationError(problem))
            if node._is_embedded:  # it would go on running actors
                await self._drain()
