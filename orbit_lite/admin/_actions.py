"""The changes that an operator can make from the admin page. None of them can lose data."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from orbit_lite.admin._node import Node
from orbit_lite.admin._records import RecordsAdministration
from orbit_lite.errors import ClusterError, ParseError, quote
from orbit_lite.model import NodeId
from orbit_lite.services.raft.admin import RaftAdminClient

__all__ = ["perform"]

_log = logging.getLogger("orbit_lite.node")

_TIMEOUT = 10.0  # seconds
#: Maximum number of parked calls that one request retries.
_MOST_RETRIED = 100


async def perform(node: Node, records: RecordsAdministration, operator: str, request: Mapping[str, str]) -> str:
    """Carry out an authorized request, log it, and return a sentence for the operator. Raises OrbitError."""
    match request:
        case {"do": "sign-in"}:
            outcome = f"Signed in as {quote(operator)}."
        case {"do": "lead", "node": name}:
            await _transfer_leadership(node, NodeId.parse(name))
            outcome = f"{quote(name)} leads now."
        case {"do": "retry"}:
            parked = [(actor, one.call.name) for actor, one in await records.recorded(_MOST_RETRIED) if one.at is None]
            for actor, name in dict.fromkeys(parked):
                await records.retry(actor, name, only_parked=True)
            outcome = f"Parked calls retried: {len(parked)}."
        case _:
            raise ParseError("expected do=sign-in, do=lead&node=NAME or do=retry")
    _log.info("operator %s on the admin page: %s", quote(operator), outcome)
    return outcome


async def _transfer_leadership(node: Node, target: NodeId) -> None:
    consensus = node.consensus
    if (leader := consensus.get_leader()) is None:
        raise ClusterError("the cluster has no leader: `orbit-lite doctor` says why")
    if leader == target:
        return
    if consensus.is_leader():
        await consensus.transfer_leadership(target, timeout=_TIMEOUT)
    else:
        channel = node.pool.channel(consensus.get_address(leader), retry=False)
        await RaftAdminClient(channel).transfer(target, timeout=_TIMEOUT)
