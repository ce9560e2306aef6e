"""Keeps `drain` and `raft remove` from taking the majority from a cluster that already lacks a voter.

The command decides, not the node: so it also protects the nodes of earlier releases, which an upgrade drains.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from orbit_lite._admin.clients import ask
from orbit_lite._admin.status.service import AdminClient
from orbit_lite.errors import OrbitError, Status
from orbit_lite.model import NodeId, NodeStatus
from orbit_lite.raft import ChangeRefused
from orbit_lite.services import RaftAdminClient
from orbit_lite.services._remote import Remote

#: Seconds in which a voter must answer.
_PATIENCE = 3.0


async def keep_majority(node: Remote, *, removed: NodeId | None = None) -> None:
    """Raise ChangeRefused if the cluster cannot spare the node, or else the one that is to be removed."""
    try:
        report = await ask(node, lambda its: its.raft.status())
    except OrbitError as error:
        # The node takes no part in consensus, or will refuse the change itself, which needs the same role.
        if error.code in (Status.UNIMPLEMENTED, Status.PERMISSION_DENIED):
            return
        raise
    leaving = removed or report.node_id
    voters = {member.node_id: member for member in report.members if member.voter}
    if len(voters) < 3 or leaving not in voters:
        return
    urls = {name: node.url if name == report.node_id else member.address for name, member in voters.items()}
    answers = await asyncio.gather(*(_state(name, node.at(url, _PATIENCE)) for name, url in urls.items()))
    states = dict(zip(urls, answers, strict=True))
    if None in states.values():
        reached = await _reached_by(node)
        states |= {name: "" if str(name) in reached else "does not answer" for name in urls if states[name] is None}
    missing = {name: state for name, state in states.items() if state}
    if takes_majority(voters, missing, leaving, is_removed=removed is not None):
        lacking = ", ".join(f"{name} {state}" for name, state in missing.items())
        raise ChangeRefused(
            f"without {leaving} the cluster would lose its majority and stop: of its {len(voters)} voters, {lacking}. "
            "Wait until `orbit-lite doctor` finds all members well, or add --force"
        )


def takes_majority(
    voters: Collection[NodeId], missing: Collection[NodeId], leaving: NodeId, *, is_removed: bool
) -> bool:
    """Return whether a majority of the voters is there now, and would not be without the one that is leaving."""
    there = len(voters) - len(missing)
    return leaving not in missing and there > len(voters) // 2 and there - 1 <= (len(voters) - is_removed) // 2


async def _state(node_id: NodeId, voter: Remote) -> str | None:
    """Return why a voter does not count, or an empty text. None: it does not answer this machine."""
    try:
        async with voter.connect() as channel:
            report = await RaftAdminClient(channel).status()
            status = (await AdminClient(channel).status()).node.status
    except OrbitError:
        return None
    if report.node_id != node_id:
        return None
    if report.failure:
        return "has left consensus"
    return "" if status is NodeStatus.ACTIVE else "is drained"


async def _reached_by(node: Remote) -> set[str]:
    """Return the members that answer a node. This machine may reach only that one, for example through a tunnel."""
    try:
        contacts = (await ask(node, lambda its: its.diagnosis.examine())).contacts
    except OrbitError:
        return set()
    return {contact.node_id for contact in contacts if contact.answers == contact.node_id}
