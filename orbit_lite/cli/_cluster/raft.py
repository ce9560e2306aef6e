"""The verbs `raft …`: show a cluster's consensus, and change its members."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite import _compat
from orbit_lite.cli._backup import stores
from orbit_lite.cli._backup.taking import KeyPlace
from orbit_lite.cli._cluster.majority import keep_majority
from orbit_lite.cli._paths import UserPath
from orbit_lite.cli.options import connected, endpoint_option, json_option, run, timeout_option
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.problems import show_verbs
from orbit_lite.errors import OrbitError
from orbit_lite.model import Json, NodeId

if TYPE_CHECKING:
    from orbit_lite.services import RaftAdminClient, RaftReport

__all__ = ["raft"]

#: Seconds for a member to rewrite its files.
_ERASURE = 600.0


@click.group(short_help="Inspect Raft, change its members, back up and restore.", invoke_without_command=True)
@click.pass_context
def raft(context: click.Context) -> None:
    """Inspect Raft, change its members, back up and restore.

    `transfer`, `add`, `promote` and `remove` find the leader via any member. `inspect`, `restore`, `recover` and
    `lower-term` work on the files of a node that is not running.
    """
    show_verbs(context)


@asynccontextmanager
async def _leader(endpoint: str, timeout: float) -> AsyncIterator[RaftAdminClient]:
    """Connect to the node that leads the cluster of another node, or to the latter if nobody leads."""
    from orbit_lite.services import RaftAdminClient

    async with connected(endpoint, timeout) as channel:
        asked = RaftAdminClient(channel)
        report = await asked.status(timeout=timeout)
        if report.leader in (None, report.node_id):
            yield asked
            return
    address = next((member.address for member in report.members if member.node_id == report.leader), "")
    async with connected(address or endpoint, timeout) as channel:
        yield RaftAdminClient(channel)


@raft.command(short_help="Show a node's role in consensus.")
@endpoint_option
@timeout_option
@json_option
def status(*, endpoint: str, timeout: float, as_json: bool) -> int:
    """Show a node's role, its log, and the members that it knows.

    Exit status 1 if the node has failed and no longer takes part.
    """
    return run(_status(endpoint, timeout, as_json=as_json))


async def _status(endpoint: str, timeout: float, *, as_json: bool) -> int:
    from orbit_lite.services import RaftAdminClient

    async with connected(endpoint, timeout) as channel:
        report = await RaftAdminClient(channel).status(timeout=timeout)
    if as_json:
        print_json(_document(report))
    else:
        _print(report)
    return 1 if report.failure else 0


def _document(report: RaftReport) -> Json:
    return {
        "node": str(report.node_id),
        "cluster_id": report.cluster_id,
        "role": report.role,
        "term": report.term,
        "leader": None if report.leader is None else str(report.leader),
        "commit": report.commit,
        "applied": report.applied,
        "first_index": report.first_index,
        "last_index": report.last_index,
        "snapshot_index": report.snapshot_index,
        "pending_proposals": report.pending_proposals,
        "failure": report.failure or None,
        "waits": report.waits or None,
        "fault": report.fault or None,
        "members": [
            {
                "node": str(member.node_id),
                "address": member.address or None,
                "voter": member.voter,
                "state": member.state or None,
                "match_index": member.match_index,
                "silence_seconds": member.silence,
            }
            for member in report.members
        ],
        "metrics": dict(report.metrics),
    }


def _print(report: RaftReport) -> None:
    pairs: list[tuple[str, object]] = [
        ("node", report.node_id),
        ("cluster", report.cluster_id),
        ("role", f"{report.role} in term {report.term}"),
        ("leader", report.leader or "unknown"),
        ("log", f"{report.first_index}..{report.last_index}, committed {report.commit}, applied {report.applied}"),
        ("snapshot", f"up to {report.snapshot_index}" if report.snapshot_index else "none"),
        ("proposals", f"{report.pending_proposals} pending"),
    ]
    pairs += [("failed", report.failure)] if report.failure else []
    pairs += [("waits", report.waits)] if report.waits else []
    pairs += [("fault", report.fault)] if report.fault else []
    print_pairs(pairs)
    print()
    print_table(
        ["member", "address", "votes", "state", ">matched", ">silent s"],
        [
            (
                member.node_id,
                member.address or "-",
                "yes" if member.voter else "no",
                member.state or ("leader" if member.node_id == report.leader else "-"),
                member.match_index or "-",
                f"{member.silence:.2f}" if member.state else "-",
            )
            for member in report.members
        ],
    )


@raft.command(short_help="Transfer leadership to another node.")
@click.argument("target", required=False)
@endpoint_option
@timeout_option
@json_option
def transfer(*, target: str | None, endpoint: str, timeout: float, as_json: bool) -> int:
    """Transfer leadership to the node TARGET. Default: the voter with the most complete log."""
    return run(_transfer(target, endpoint, timeout, as_json=as_json))


async def _transfer(target: str | None, endpoint: str, timeout: float, *, as_json: bool) -> int:
    wanted = None if target is None else NodeId.parse(target)
    async with _leader(endpoint, timeout) as client:
        leader = await client.transfer(wanted, timeout=timeout)
    if as_json:
        print_json({"leader": str(leader)})
    else:
        print(f"{leader} leads")
    return 0


@raft.command(short_help="Add a node to the cluster.")
@click.argument("node")
@click.argument("address")
@click.option("--learner", is_flag=True, hidden=True)
@endpoint_option
@timeout_option
@json_option
def add(*, node: str, address: str, learner: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    """Add NODE, which serves at ADDRESS and was started with --join.

    Such a node usually joins by itself. Use this if it cannot reach the cluster. It becomes a voter once it has caught
    up, unless there are seven voters.
    """
    if learner:
        _compat.warn("--learner", "start the node with --join. The leader makes learners voters, two at a time")
    return run(_add(NodeId.parse(node), address, endpoint, timeout, learner=learner, as_json=as_json))


async def _add(node_id: NodeId, address: str, endpoint: str, timeout: float, *, learner: bool, as_json: bool) -> int:
    from orbit_lite.rpc import Endpoint

    Endpoint.parse(address)
    async with _leader(endpoint, timeout) as client:
        await client.add(node_id, address, learner=learner, timeout=timeout)
        members = (await client.status(timeout=timeout)).members
    votes = any(member.node_id == node_id and member.voter for member in members)
    if as_json:
        print_json({"node": str(node_id), "voter": votes})
    else:
        print(f"{node_id} is a {'voter' if votes else 'learner'}")
    return 0


@raft.command(short_help="Make a learner a voter.")
@click.argument("node")
@endpoint_option
@timeout_option
@json_option
def promote(*, node: str, endpoint: str, timeout: float, as_json: bool) -> int:
    """Make the learner NODE a voter as soon as it has caught up."""
    return run(_promote(NodeId.parse(node), endpoint, timeout, as_json=as_json))


async def _promote(node_id: NodeId, endpoint: str, timeout: float, *, as_json: bool) -> int:
    async with _leader(endpoint, timeout) as client:
        await client.promote(node_id, timeout=timeout)
    if as_json:
        print_json({"node": str(node_id), "voter": True})
    else:
        print(f"{node_id} is a voter")
    return 0


@raft.command(short_help="Remove a node from the cluster.")
@click.argument("node")
@click.option("--force", is_flag=True, help="Do it even if the cluster loses its majority.")
@endpoint_option
@timeout_option
@json_option
def remove(*, node: str, force: bool, endpoint: str, timeout: float, as_json: bool) -> int:
    """Remove NODE, which may be the leader itself. After that it may join again, with a new store.

    Refuses if a cluster of three or more voters lacks one already, and would lose its majority without NODE.
    """
    return run(_remove(NodeId.parse(node), endpoint, timeout, force=force, as_json=as_json))


async def _remove(node_id: NodeId, endpoint: str, timeout: float, *, force: bool, as_json: bool) -> int:
    if not force:
        await keep_majority(endpoint, timeout, removed=node_id)
    async with _leader(endpoint, timeout) as client:
        await client.remove(node_id, timeout=timeout)
    if as_json:
        print_json({"removed": str(node_id)})
    else:
        print(f"{node_id} is no member any more")
    return 0


@raft.command(short_help="Take a snapshot or a backup.")
@click.option("--out", type=UserPath(), metavar="FILE", help="Write a backup to this file instead.")
@click.option("--replace", is_flag=True, help="With --out: replace an existing FILE once the new backup is complete.")
@click.option("--data-dir", type=UserPath(), metavar="DIR", help="With --out: back up a node that is not running.")
@click.option("--all", "everything", is_flag=True, help="With --data-dir: include entries that may be uncommitted.")
@endpoint_option
@timeout_option
@json_option
def snapshot(
    *,
    out: Path | None,
    replace: bool,
    data_dir: Path | None,
    everything: bool,
    endpoint: str,
    timeout: float,
    as_json: bool,
) -> int:
    """Take a snapshot on each member, compact its log, and erase deleted data from its files.

    The members do it one after the other, each within ten minutes unless you give --timeout. A warning names each one
    that still has deleted data.

    With --out, write a backup without keys, as `orbit-lite backup` does. For a stopped node, add --data-dir.
    """
    if (out is None and (replace or data_dir is not None)) or (data_dir is None and everything):
        missing = "--out FILE" if out is None else "--data-dir DIR"
        raise click.UsageError(f"this needs {missing}, too", click.get_current_context())
    if out is None:
        return run(_snapshot(endpoint, timeout, as_json=as_json))
    return stores._take(
        out,
        KeyPlace(),
        replace=replace,
        data_dir=data_dir,
        everything=everything,
        endpoint=endpoint,
        timeout=timeout,
        as_json=as_json,
    )


async def _snapshot(endpoint: str, timeout: float, *, as_json: bool) -> int:
    from orbit_lite.services import RaftAdminClient

    is_default = click.get_current_context().get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT
    patience = _ERASURE if is_default else timeout
    async with connected(endpoint, timeout) as channel:
        report = await RaftAdminClient(channel).status(timeout=timeout)
        index, size, problem = await RaftAdminClient(channel)._erase(timeout=patience)
    problems = {str(report.node_id): problem}
    for member in report.members:
        if member.node_id != report.node_id:
            if sys.stderr.isatty():
                print(f"{member.node_id} erases deleted data", file=sys.stderr)
            try:
                async with connected(member.address, timeout) as channel:
                    # Erasing has a long timeout, so first check with the short one that the member answers.
                    await RaftAdminClient(channel).status(timeout=timeout)
                    _, _, problem = await RaftAdminClient(channel)._erase(timeout=patience)
            except OrbitError as error:
                problem = f"{error.message}. Run this command on its machine"
            problems[str(member.node_id)] = problem
    problems = {name: problem for name, problem in problems.items() if problem}
    for name, problem in problems.items():
        print(f"warning: deleted data may still be on the disk of {name}: {problem}", file=sys.stderr)
    if as_json:
        print_json({"index": index, "bytes": size, "not_erased": dict(problems)})
    else:
        print(f"snapshot up to {index}, {size} bytes")
    return 0


for _verb in (stores.inspect, stores.restore, stores.recover, stores.lower_term):
    raft.add_command(_verb)
