"""Operators' commands that call several members of a cluster. All raise OrbitError if the first node fails."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import NamedTuple

from orbit_lite.errors import ConnectError, OrbitError, Status, quote
from orbit_lite.model import NodeId, NodeStatus
from orbit_lite.node.admin.clients import Clients, ask, members_of
from orbit_lite.node.admin.rebalance import Progress, request_rebalance
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.recorder import Event
from orbit_lite.node.services.remote import Remote
from orbit_lite.raft import ChangeRefused
from orbit_lite.raft.core.quorum import is_majority, why_needed
from orbit_lite.rpc import Unimplemented
from orbit_lite.security import ClusterFile
from orbit_lite.security.signing.tools import SIGNING_ADVICE
from orbit_lite.services import RaftAdminClient, RaftReport

#: Nodes that move actors at the same time. All of them may send their actors to the same new node.
_NODES_AT_ONCE = 8
#: Seconds in which a voter must answer.
_PATIENCE = 3.0


async def events_of_all(node: Remote) -> tuple[dict[str, Sequence[Event]], dict[str, str]]:
    """Fetch the recent events of all members.

    Returns:
        The events by node id, and the error by node id for the members that do not answer.
    """
    recordings: dict[str, Sequence[Event]] = {}
    silent: dict[str, str] = {}

    async def fetch(name: str, member: Remote) -> None:
        try:
            _, recordings[name] = await ask(member, lambda its: its.diagnosis.events())
        except OrbitError as error:
            silent[name] = quote(error.message)

    await asyncio.gather(*(fetch(str(view.node.id), member) for view, member in await members_of(node)))
    return recordings, silent


class Erasure(NamedTuple):
    """The result of `erase_all`.

    Attributes:
        last_index: the last log entry that the first node's snapshot includes.
        size: the size of that snapshot in bytes.
        problems: by node id, why a member still keeps deleted data.
    """

    last_index: int
    size: int
    problems: dict[str, str]


async def erase_all(node: Remote, timeout: float, announce: Callable[[NodeId], None]) -> Erasure:
    """Ask each member to take a Raft snapshot, and thereby erase deleted data from its disk.

    `node` is asked first, and then the other members, one after another.

    Args:
        announce: is called with the id of each of those other members, just before that member is asked.
    """

    async def erase(its: Clients) -> tuple[RaftReport, tuple[int, int, str]]:
        # Erasing has a long timeout, so first check with the short one that the member answers.
        return await its.raft.status(), await its.raft._erase(timeout=timeout)

    report, (index, size, problem) = await ask(node, erase)
    problems = {report.node_id: problem}
    for member in report.members:
        if member.node_id != report.node_id:
            announce(member.node_id)
            try:
                _, (_, _, problem) = await ask(node.at(member.address), erase)
            except OrbitError as error:
                problem = f"{error.message}. Run this command on its machine"
            problems[member.node_id] = problem
    return Erasure(index, size, {str(name): problem for name, problem in problems.items() if problem})


async def ask_signer(
    node: Remote, question: Callable[[Clients], Awaitable[ClusterFile | tuple[str, ...]]]
) -> ClusterFile:
    """Request credentials from a node. If it cannot sign certificates, ask the nodes that it names instead.

    Args:
        question: returns the credentials, or else the URLs of other nodes to ask.
    """
    if isinstance(found := await ask(node, question), ClusterFile):
        return found
    for url in found:
        with suppress(ConnectError):  # another voter may be up
            if isinstance(answer := await ask(node.at(url), question), ClusterFile):
                return answer
    raise ConnectError(f"no node that answers can sign certificates: start a voter that can, or {SIGNING_ADVICE}")


async def rebalance_all(
    hosts: Mapping[str, Remote], rate: int, include: Sequence[str], tell: Callable[[str], None]
) -> tuple[dict[str, Progress], dict[str, str]]:
    """Ask each node in `hosts` to move away its actors that belong on other nodes.

    Args:
        rate: how many actors each node moves in a second. With 0, the actors are only counted, and none moves.
        include: further actor types to move. Without this, only types that are `movable` move; see `@actor`.
        tell: is called with a line of progress.

    Returns:
        The progress by node name, and the error by node name for the nodes that failed.
    """
    nodes: dict[str, Progress] = {}
    failed: dict[str, str] = {}
    turns = asyncio.Semaphore(_NODES_AT_ONCE)

    async def move(name: str, rate: int) -> None:
        host = hosts[name]
        try:
            async with turns, host.connect() as channel, aclosing(request_rebalance(channel, rate, include)) as steps:
                while (step := await asyncio.wait_for(anext(steps, None), host.timeout)) is not None:
                    nodes[name] = replace(step, active=nodes.get(name, step).active)
                    tell(f"moved {sum(node.moved for node in nodes.values())} actors")
        except OrbitError as error:
            failed[name] = quote(error.message)
        except TimeoutError:
            failed[name] = f"no answer within {host.timeout:g} s"

    # All nodes count first. Otherwise a new node would count actors that have just moved to it.
    await asyncio.gather(*(move(name, 0) for name in hosts))
    if rate and not failed:  # an actor that moves to a dead node is unavailable until that node's lease ends
        await asyncio.gather(*(move(name, rate) for name, node in nodes.items() if node.planned))
    return nodes, failed


async def keep_majority(node: Remote, *, removed: NodeId | None = None) -> None:
    """Raise ChangeRefused if the cluster would lose its majority without the voter that is about to leave.

    That voter is `removed`, or `node` itself if `removed` is None.

    A leader of this release makes the same check when it is asked to remove a member. This check is still needed for
    two reasons: nodes of earlier releases do not check, and the leader's check does not take drained voters into
    account.
    """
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
    if not is_majority(voters, voters.keys() - missing.keys()):
        return  # the cluster has stopped already
    if reason := why_needed(leaving, voters, missing, is_removed=removed is not None):
        raise ChangeRefused(f"{reason}. Wait until `orbit-lite doctor` finds all members well, or add --force")


async def _state(node_id: NodeId, voter: Remote) -> str | None:
    """Return why a voter does not count towards the majority, "" if it counts, or None if it is unreachable."""
    try:
        async with voter.connect() as channel:
            report = await RaftAdminClient(channel).status()
            status = NodeStatus.ACTIVE
            with suppress(Unimplemented):  # a program with its own RaftConsensus is never drained
                status = (await AdminClient(channel).status()).node.status
    except OrbitError:
        return None
    if report.node_id != node_id:
        return None
    if report.failure:
        return "has left consensus"
    return "" if status is NodeStatus.ACTIVE else "is drained"


async def _reached_by(node: Remote) -> set[str]:
    """Ask `node` to call the other members, and return the ids of those that answer it.

    This helps when the command's own machine can reach no member but `node`, for example through a tunnel.
    """
    try:
        contacts = (await ask(node, lambda its: its.diagnosis.examine())).contacts
    except OrbitError:
        return set()
    return {contact.node_id for contact in contacts if contact.answers == contact.node_id}
