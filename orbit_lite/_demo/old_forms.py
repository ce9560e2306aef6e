"""Adds the fields that earlier releases printed to `orbit-lite demo --json`. Values no longer measured are null."""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from orbit_lite._admin.status.client import AdminClient
from orbit_lite._admin.status.old_forms import calls_of
from orbit_lite.errors import OrbitError
from orbit_lite.services import RaftAdminClient

_TIMEOUT = 5.0


async def with_old_fields(document: Any, cluster: Any) -> Any:
    """Return the demo's JSON report with the fields of earlier releases added.

    Args:
        cluster: the demo's cluster. It must still run, because its nodes are asked for their statistics.
    """
    rows, money, kills = document["rows"], document["money"], document["kills"]
    refused = [{**row, "state": "refunded" if "limit" in row["reason"] else "rejected"} for row in document["refused"]]
    refunded = sum(row["state"] == "refunded" for row in refused)
    nodes, replicas, succession = [], [], None
    for process in cluster.nodes:
        node = {"node": process.name, "url": process.url, "problem": "" if process.is_running else "was killed"}
        node |= {**dict.fromkeys(("actors", "served", "calls", "forwarded", "errors")), "latency_ms": {}}
        nodes.append(node)
        if not process.is_running:
            continue
        try:
            async with cluster._channel(process) as channel:
                status = await AdminClient(channel).status(timeout=_TIMEOUT)
                raft = await RaftAdminClient(channel).status(timeout=_TIMEOUT)
        except OrbitError as error:
            node["problem"] = error.message
            continue
        calls = [method for method in calls_of(status.samples) if "/" not in method.method]
        node |= {"actors": status.active_actors, "served": sum(method.calls for method in calls)}
        node["errors"] = sum(method.errors for method in calls)
        if busiest := max(calls, key=attrgetter("calls"), default=None):
            node["latency_ms"] = {
                name: round(getattr(busiest, name) * 1000, 3) for name in ("p50", "p90", "p99", "max")
            }
        books: dict[str, object] = {
            "applied": raft.applied,
            "total": None,
            "digest": None,
            "missing": [],
            "problem": raft.failure,
        }
        replicas.append({"node": process.name, **books})
        if kills and raft.role == "leader":
            succession = {"killed": kills[0]["node"], "term": None, "transfers_done": kills[0]["transfers_ended"]}
            succession |= {"successor": process.name, "successor_term": raft.term}
            succession["seconds_without_leader"] = kills[0]["seconds_to_recover"]
    counts = {"refused": rows["refused"] - refunded, "refunded": refunded, "unsettled": rows["failed"]}
    return document | {
        "conserved": money["found"] == money["expected"],
        "durable": not document["wrong_balances"],
        "acknowledged": 2 * rows["done"],  # a debit and a credit
        "rows": rows | counts | {"not_started": 0},
        "refused": refused,
        "unsettled": [{**row, "state": "debit unknown"} for row in document["failed"]],
        "unknown_balances": {},
        "nodes": nodes,
        "replicas": replicas,
        "succession": succession,
        "losses": [],  # the demo ends with an error if it loses a node
    }
