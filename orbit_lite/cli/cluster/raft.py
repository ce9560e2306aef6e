"""The commands `raft …`: show a cluster's consensus, and change its members."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.asking import ask, asks_node
from orbit_lite.cli.backup import stores
from orbit_lite.cli.backup.taking import take
from orbit_lite.cli.options import run
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.paths import DataDir, UserPath
from orbit_lite.cli.problems import show_verbs
from orbit_lite.cli.telling import print_result, warn
from orbit_lite.model import Json, NodeId

if TYPE_CHECKING:
    from orbit_lite.node.admin.clients import Clients
    from orbit_lite.node.services.remote import Remote
    from orbit_lite.services import RaftReport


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


@raft.command(short_help="Show a node's role in consensus.")
@asks_node
def status(*, node: Remote, as_json: bool) -> int:
    """Show a node's role, its log, and the members that it knows.

    Exit status 1 if the node has failed and no longer takes part.
    """
    report = ask(node, lambda its: its.raft.status())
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
                "stall_seconds": member.stall,
                "why_no_vote": member.why_no_vote or None,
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
    pairs += [("no vote", member.why_no_vote) for member in report.members if member.why_no_vote]
    pairs += [
        ("stalled", f"{member.node_id} answers heartbeats, but has taken no entries for {member.stall:.0f} s")
        for member in report.members
        if member.stall
    ]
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
@asks_node
def transfer(*, target: str | None, node: Remote, as_json: bool) -> None:
    """Transfer leadership to the node TARGET. Default: the voter with the most complete log."""
    wanted = None if target is None else NodeId.parse(target)
    leader = ask(node, lambda its: its.raft.transfer(wanted), leader=True)
    print_result({"leader": str(leader)}, f"{leader} leads", as_json=as_json)


@raft.command(short_help="Add a node to the cluster.")
@click.argument("member", metavar="NODE")
@click.argument("address")
@asks_node
def add(*, member: str, address: str, node: Remote, as_json: bool) -> None:
    """Add NODE, which serves at ADDRESS and was started with --join.

    Such a node usually joins by itself. Use this if it cannot reach the cluster. It becomes a voter once it has caught
    up, unless there are seven voters.
    """
    from orbit_lite.rpc import Endpoint

    async def change(its: Clients) -> RaftReport:
        await its.raft.add(node_id, address)
        return await its.raft.status()

    node_id = NodeId.parse(member)
    Endpoint.parse(address)
    votes = any(one.node_id == node_id and one.voter for one in ask(node, change, leader=True).members)
    text = f"{node_id} is a {'voter' if votes else 'learner'}"
    print_result({"node": str(node_id), "voter": votes}, text, as_json=as_json)


@raft.command(short_help="Make a learner a voter.")
@click.argument("member", metavar="NODE")
@asks_node
def promote(*, member: str, node: Remote, as_json: bool) -> None:
    """Make the learner NODE a voter as soon as it has caught up."""
    node_id = NodeId.parse(member)
    ask(node, lambda its: its.raft.promote(node_id), leader=True)
    print_result({"node": str(node_id), "voter": True}, f"{node_id} is a voter", as_json=as_json)


@raft.command(short_help="Remove a node from the cluster.")
@click.argument("member", metavar="NODE")
@click.option("--force", is_flag=True, help="Do it even if the cluster loses its majority.")
@asks_node
def remove(*, member: str, force: bool, node: Remote, as_json: bool) -> None:
    """Remove NODE, which may be the leader itself. After that it may join again, with a new store.

    With three or more voters, the command refuses if another voter is already down, and the cluster would lose its
    majority without NODE.
    """
    from orbit_lite.node.admin.rounds import keep_majority

    node_id = NodeId.parse(member)
    if not force:
        run(keep_majority(node, removed=node_id))
    ask(node, lambda its: its.raft.remove(node_id, force=force), leader=True)
    print_result({"removed": str(node_id)}, f"{node_id} is no member any more", as_json=as_json)


@raft.command(short_help="Take a snapshot or a backup.")
@click.option("--out", type=UserPath(allow_dash=True), metavar="FILE", help="Write a backup to this file instead.")
@click.option("--replace", is_flag=True, help="With --out: replace an existing FILE once the new backup is complete.")
@click.option("--data-dir", type=DataDir(), metavar="DIR", help="With --out: back up a node that is not running.")
@click.option("--all", "everything", is_flag=True, help="With --data-dir: include entries that may be uncommitted.")
@asks_node
def snapshot(
    *, out: Path | None, replace: bool, data_dir: Path | None, everything: bool, node: Remote, as_json: bool
) -> int:
    """Take a snapshot on each member, compact its log, and erase deleted data from its files.

    The members take their snapshots one after the other. Each member gets ten minutes, unless you give --timeout. A
    warning names each member that still has deleted data.

    With --out, write a backup without keys, as `orbit-lite backup` does. For a stopped node, add --data-dir.
    """
    if (out is None and (replace or data_dir is not None)) or (data_dir is None and everything):
        missing = "--out FILE" if out is None else "--data-dir DIR"
        raise click.UsageError(f"this needs {missing}, too")
    if out is not None:
        return take(data_dir or node, out, replace=replace, everything=everything, as_json=as_json)
    from orbit_lite.node.admin.rounds import erase_all

    def announce(member: NodeId) -> None:
        if sys.stderr.isatty():
            print(f"{member} erases deleted data", file=sys.stderr)

    is_default = click.get_current_context().get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT
    index, size, problems = run(erase_all(node, _ERASURE if is_default else node.timeout, announce))
    warn(*(f"deleted data may still be on the disk of {name}: {problem}" for name, problem in problems.items()))
    text = f"snapshot up to {index}, {size} bytes"
    print_result({"index": index, "bytes": size, "not_erased": problems}, text, as_json=as_json)
    return 0


for _verb in (stores.inspect, stores.restore, stores.recover, stores.lower_term):
    raft.add_command(_verb)
