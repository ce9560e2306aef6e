"""What an operator can ask for on the admin page. None of the changes can lose data."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from orbit_lite._admin.data.records import RecordsAdministration
from orbit_lite._admin.data.runs import Runs, run_document, step_document
from orbit_lite._admin.node import Node
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.errors import ClusterError, ParseError, quote
from orbit_lite.model import NodeId
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.services.raft.admin import RaftAdminClient

__all__ = ["perform", "runs_for_page"]

_log = logging.getLogger("orbit_lite.node")

_TIMEOUT = 10.0  # seconds
#: Maximum number of parked calls that one request retries.
_MOST_RETRIED = 100
_MOST_RUNS = 20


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
            more = " More may be parked: retry again." if len(parked) == _MOST_RETRIED else ""
            outcome = f"Parked calls retried: {len(parked)}.{more}"
        case _:
            raise ParseError("expected do=sign-in, do=lead&node=NAME or do=retry")
    _log.info("operator %s on the admin page: %s", quote(operator), outcome)
    return outcome


async def runs_for_page(runs: Runs, request: Mapping[str, str]) -> dict[str, object]:
    """Return a page of runs, or one run with its steps. Both lack arguments and results. Raises OrbitError."""
    if "id" in request:
        found = await runs.get(actor_from_text(request.get("actor", "")), request["id"], 0, b"")
        steps = [step_document(step) for step in found.steps]
        return run_document(found.run) | {"steps": steps, "has_earlier_steps": bool(found.earlier)}
    statuses = request.get("status", "").split()
    page = await runs.list(request.get("type", ""), None, statuses, _MOST_RUNS, request.get("after", ""))
    addresses = (actor_to_text(AddressableReferenceConverter.from_proto(run.actor)) for run in page.runs)
    shown = [run_document(run) | {"address": address} for run, address in zip(page.runs, addresses, strict=True)]
    return {"runs": shown, "cursor": page.cursor}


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
