"""The operator's side of a node's services."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_lite._admin.status.client import AdminClient
from orbit_lite._admin.status.diagnosis import DiagnosisClient
from orbit_lite._admin.status.reports import NodeView
from orbit_lite.rpc import Channel
from orbit_lite.security.enrolment import EnrolmentClient
from orbit_lite.services import RaftAdminClient
from orbit_lite.services._remote import Remote

_T = TypeVar("_T")


class Clients:
    """The clients of one node's services, on one channel."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.admin = AdminClient(channel)
        self.diagnosis = DiagnosisClient(channel)
        self.enrolment = EnrolmentClient(channel)
        self.raft = RaftAdminClient(channel)


async def ask(node: Remote, question: Callable[[Clients], Awaitable[_T]]) -> _T:
    """Connect to a node, and return its answer. Raises OrbitError."""
    async with node.connect() as channel:
        return await question(Clients(channel))


async def ask_leader(node: Remote, question: Callable[[Clients], Awaitable[_T]]) -> _T:
    """Ask the leader of a node's cluster, or the node itself if nobody leads."""
    async with node.connect() as channel:
        report = await RaftAdminClient(channel).status()
        if report.leader in (None, report.node_id):
            return await question(Clients(channel))
    address = next((member.address for member in report.members if member.node_id == report.leader), "")
    return await ask(node.at(address or node.url), question)


async def members_of(node: Remote) -> list[tuple[NodeView, Remote]]:
    """Return the members that a node knows, each with the way to ask it."""
    views = await ask(node, lambda its: its.admin.nodes())
    return [(view, node if view.is_self else node.at(view.node.url)) for view in views]
