"""The `raft` commands for the store of a stopped node: inspect it, copy it, or start a new cluster from it."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from orbit_lite.cli.backup.restoring import print_next, restore_node
from orbit_lite.cli.backup.shared import (
    cluster_text,
    key_options,
    key_sources,
    members_document,
    paused_option,
    span,
    store_of,
)
from orbit_lite.cli.backup.taking import take, verify_backup
from orbit_lite.cli.options import json_option
from orbit_lite.cli.output import print_json, print_pairs, print_table
from orbit_lite.cli.paths import DataDir, UserPath
from orbit_lite.cli.problems import Problem
from orbit_lite.cli.telling import confirm
from orbit_lite.model import Json, NodeId

if TYPE_CHECKING:
    from orbit_lite.storage import RecoveryReport, StoreReport


_data_dir = click.option(
    "--data-dir",
    required=True,
    type=DataDir(),
    envvar="ORBIT_DATA_DIR",
    show_envvar=True,
    metavar="DIR",
    help="A node's server.data_dir, or the folder of a SqliteLogStore. It must not be in use.",
)


# ---------------------------------------------------------------- inspect


@click.command(short_help="Check a store or a backup, and show what is in it.")
@click.option(
    "--data-dir", type=DataDir(), envvar="ORBIT_DATA_DIR", metavar="DIR", help="The data_dir of a stopped node."
)
@click.option("--backup", "file", type=UserPath(allow_dash=True), metavar="FILE", help="File from `snapshot --out`.")
@json_option
def inspect(*, data_dir: Path | None, file: Path | None, as_json: bool) -> None:
    """Check every byte of a node's store, or of a backup, and show what is in it. Changes nothing."""
    from orbit_lite.storage import describe

    is_named = click.get_current_context().get_parameter_source("data_dir") is ParameterSource.COMMANDLINE
    if data_dir is None if file is None else is_named:
        raise click.UsageError("give either --data-dir or --backup")
    if file is not None:
        verify_backup(file, key_sources(), as_json=as_json)
    elif data_dir is not None:
        report = describe(store_of(data_dir))
        if as_json:
            print_json(_document(report, store_of(data_dir)))
        else:
            _print(report, store_of(data_dir))


def _document(report: StoreReport, folder: Path) -> Json:
    state, snapshot = report.hard_state, report.snapshot
    return {
        "store": str(folder),
        "store_id": report.store_id,
        "writes": report.writes,
        "cluster_id": None if report.configuration is None else report.configuration.cluster_id,
        "term": state.term,
        "vote": None if state.vote is None else str(state.vote),
        "commit": state.commit,
        "first_index": report.first_index,
        "last_index": report.last_index,
        "last_term": report.last_term,
        "undecided": span(report.undecided),
        "gives_backup": not report.why_no_backup,
        "why_no_backup": report.why_no_backup or None,
        "snapshot": None
        if snapshot is None
        else {"index": snapshot.index, "term": snapshot.term, "bytes": snapshot.size},
        "incoming": None
        if report.incoming is None
        else {"index": report.incoming[0].index, "received": report.incoming[1], "bytes": report.incoming[0].size},
        "members": members_document(report.configuration),
        "peers": {str(node_id): store_id for node_id, store_id in report.peers.items()},
        "files": dict(report.file_bytes),
    }


def _print(report: StoreReport, folder: Path) -> None:
    state, snapshot, configuration = report.hard_state, report.snapshot, report.configuration
    log = f"{report.first_index}..{report.last_index}" if report.first_index <= report.last_index else "empty"
    pairs: list[tuple[str, object]] = [
        ("store", folder),
        ("id", f"{report.store_id}, {report.writes} writes, {sum(report.file_bytes.values())} bytes"),
        ("cluster", "unknown" if configuration is None else configuration.cluster_id),
        ("term", f"{state.term}, vote for {state.vote or 'nobody'}"),
        ("log", f"{log}, known to be committed up to {state.commit}"),
        ("last", f"entry {report.last_index} of term {report.last_term}" if report.last_index else "nothing"),
        ("snapshot", f"up to {snapshot.index}, {snapshot.size} bytes" if snapshot else "none"),
        ("backup", f"no, {report.why_no_backup}" if report.why_no_backup else "yes, up to its member's stop"),
    ]
    if report.incoming is not None:
        meta, received = report.incoming
        pairs.append(("receiving", f"snapshot up to {meta.index}: {received} of {meta.size} bytes"))
    print_pairs(pairs)
    if configuration is not None:
        print()
        rows = [(one.node_id, one.address or "-", "yes" if one.voter else "no") for one in configuration.members]
        print_table(["member", "address", "votes"], rows)


# ---------------------------------------------------------------- backup and restore


def backup(data_dir: Path, file: Path, *, everything: bool, as_json: bool) -> int:
    """Write a backup of a stopped node's store, and return the exit status.

    Args:
        everything: include log entries that may be uncommitted.
    """
    return take(data_dir, file, replace=True, everything=everything, as_json=as_json)


@click.command(short_help="Create a node's store from a backup.")
@click.argument("file", type=UserPath(allow_dash=True))
@_data_dir
@click.option("-n", "--node-id", required=True, metavar="[NS:]KEY", help="The node that will use the store.")
@click.option("-s", "--seed-nodes", metavar="ID@URL,...", help="The other founders of the new cluster. Default: none.")
@click.option("--cluster-id", required=True, metavar="ID", help="Name of the new cluster.")
@key_options
@paused_option
@json_option
def restore(*, file: Path, as_json: bool, **options: Any) -> None:
    """Create a node's store from the backup FILE, as `orbit-lite restore` does.

    This command also works for a cluster that several nodes found together. Either restore the same file on each
    founding node, or restore it on one node and let the other nodes join.

    The store goes into the subfolder `raft` of --data-dir. A RaftApp, or a RaftConsensus of your own, must open that
    subfolder.

    For a node of actors, pass the same options that you will pass to `serve`. An existing store is never changed.
    """
    restore_node(file, None, as_json=as_json, **options)


# ---------------------------------------------------------------- recover


@click.command(short_help="Let one node continue after a majority is lost for good.")
@_data_dir
@click.option("-n", "--node-id", required=True, metavar="[NS:]KEY", help="The node that owns the store.")
@click.option("--cluster-id", metavar="ID", help="Name of the cluster. Default: the old one, if it has its own CA.")
@click.option("--paused", is_flag=True, help="Let scheduled calls and runs wait for `orbit-lite resume`.")
@click.option("--unsafe", is_flag=True, help="Required, since acknowledged data may be lost.")
@click.option("--yes", is_flag=True, help="Do it. Without this, only show what may be lost.")
@json_option
def recover(
    *, data_dir: Path, node_id: str, cluster_id: str | None, paused: bool, unsafe: bool, yes: bool, as_json: bool
) -> int:
    """Make one node the leader of a new cluster, with the contents of its own store.

    Use this only if a majority of the nodes will never come back. It is better to `restore` a backup, or to bring a
    majority back. Choose the node whose store has the highest last term and, among those, the highest last index (`raft
    inspect`), and copy its directory first. The command shows what may be lost, and asks before it changes anything.
    Exit status 1 if nothing was changed.
    """
    from orbit_lite.node import load_config
    from orbit_lite.node.backup.restore import recover

    if not unsafe:
        raise click.UsageError("this may lose acknowledged data and needs --unsafe; --help says when")
    node = NodeId.parse(node_id)

    def accept(plan: RecoveryReport) -> bool:
        if as_json:
            return yes
        _print_plan(plan, store_of(data_dir))
        return yes or confirm(f"\nLet {node} go on alone?")

    if cluster_id is not None:
        cluster_id = load_config(environ={}, overrides={"cluster_id": cluster_id}, search=()).config.cluster_id
    done, beginning = recover(data_dir, node, cluster_id=cluster_id, is_paused=paused, confirm=accept)
    if as_json:
        print_json(_recovery_document(done, store_of(data_dir)) | {"warnings": list[Json](beginning.warnings)})
    if not done.is_done:
        return Problem("nothing was changed", hint="--yes does it; copy the directory first").show(as_json=as_json)
    if not as_json:
        print(f"\n{node} leads cluster {done.configuration.cluster_id} once it is started.")
        print_next(beginning, data_dir, node)
    return 0


def _print_plan(plan: RecoveryReport, folder: Path) -> None:
    before, former = plan.before, plan.former
    print_pairs(
        [
            ("store", folder),
            ("term", f"{before.term}, afterwards {plan.term}"),
            ("log", f"up to {plan.last_index} (term {plan.last_term}), known to be committed up to {before.commit}"),
            ("was", cluster_text(former)),
            ("would be", cluster_text(plan.configuration)),
        ]
    )
    print("\nThis is at stake:")
    for risk in plan.risks():
        print(f"- {risk}")


def _recovery_document(report: RecoveryReport, folder: Path) -> dict[str, Json]:
    return {
        "store": str(folder),
        "done": report.is_done,
        "cluster_id": report.configuration.cluster_id,
        "members": members_document(report.configuration),
        "term": report.term,
        "index": report.index,
        "former_cluster_id": None if report.former is None else report.former.cluster_id,
        "former_members": members_document(report.former),
        "former_term": report.before.term,
        "former_commit": report.before.commit,
        "last_index": report.last_index,
        "last_term": report.last_term,
        "assumed": span(report.assumed),
        "left_out": [str(member.node_id) for member in report.left_out],
        "risks": list(report.risks()),
    }


# ---------------------------------------------------------------- lower-term


@click.command("lower-term", short_help="Repair a node whose term is impossibly high.")
@_data_dir
@json_option
def lower_term(*, data_dir: Path, as_json: bool) -> int:
    """Repair a node's store whose Raft term is corrupt, and too high for any further election.

    Such a node reports this in its status. Stop all nodes of the cluster, run this for each node that reports it, then
    start them all. A store with a valid term stays unchanged.
    """
    from orbit_lite.storage import lower_term

    report = lower_term(folder := store_of(data_dir))
    if as_json:
        print_json(
            {"store": str(folder), "former_term": report.before, "last_term": report.last_term, "term": report.term}
        )
        return 0
    print_pairs(
        [
            ("store", folder),
            ("term", f"{report.term}, was {report.before}"),
            ("log", f"as it was; it ends in term {report.last_term}"),
        ]
    )
    print("\nNext: the same for every other node that is in such a term, then start them all.")
    return 0
