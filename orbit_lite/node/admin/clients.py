"""Helpers with which an operator's command connects to a node and calls its administrative services."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_lite.model import NodeView
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.node.security.enrolment import EnrolmentClient
from orbit_lite.node.services.remote import Remote
from orbit_lite.rpc import Channel
from orbit_lite.services import RaftAdminClient

_T = TypeVar("_T")


class Clients:
    """The gRPC clients for one node's administrative services, which share one channel."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.admin = AdminClient(channel)
        self.diagnosis = DiagnosisClient(channel)
        self.enrolment = EnrolmentClient(channel)
        self.raft = RaftAdminClient(channel)


async def ask(node: Remote, question: Callable[[Clients], Awaitable[_T]]) -> _T:
    """Connect to a node, call `question` with the node's clients, and return its result. Raises OrbitError."""
    async with node.connect() as channel:
        return await question(Clients(channel))


async def ask_leader(node: Remote, question: Callable[[Clients], Awaitable[_T]]) -> _T:
    """Connect to the cluster's leader, call `question` with the gRPC clients for that node, and return its result.

    `node` is asked who the leader is. If there is no leader, `question` gets the clients for `node` itself.
    """
    async with node.connect() as channel:
        report = await RaftAdminClient(channel).status()
        if report.leader in (None, report.node_id):
            return await question(Clients(channel))
    address = next((member.address for member in report.members if member.node_id == report.leader), "")
    return await ask(node.at(address or node.url), question)


async def members_of(node: Remote) -> list[tuple[NodeView, Remote]]:
    """Return the cluster members that a node knows, each with a `Remote` that connects to that member."""
    views = await ask(node, lambda its: its.admin.nodes())
    return [(view, node if view.is_self else node.at(view.node.url)) for view in views]
