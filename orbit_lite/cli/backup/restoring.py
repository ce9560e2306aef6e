"""The commands `restore` and `resume`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache, partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from orbit_lite._base.system.shell import shell_line
from orbit_lite.cli.asking import ask, asks_node
from orbit_lite.cli.backup.shared import (
    cluster_text,
    key_options,
    key_sources,
    members_document,
    names,
    paused_option,
    store_of,
)
from orbit_lite.cli.data.transfer import chosen_actors, import_file, warn_unchecked
from orbit_lite.cli.keys import key_kind_option
from orbit_lite.cli.options import ended_by_sigterm, run
from orbit_lite.cli.output import print_json, print_pairs
from orbit_lite.cli.paths import UserPath, is_stream, piped, seekable
from orbit_lite.cli.places import place_of
from orbit_lite.cli.problems import KEY_HINT, Problem
from orbit_lite.cli.telling import Meter, confirm, print_result, warn
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Identity, NodeId

if TYPE_CHECKING:
    from orbit_lite.node.backup.restore import Beginning
    from orbit_lite.node.backup.until import Until
    from orbit_lite.node.services.remote import Remote
    from orbit_lite.raft import Configuration
    from orbit_proto.orbit import lite

#: How many runs and scheduled calls a refusal names.
_NAMED_REPEATS = 10


@click.command(short_help="Create a cluster's first node from a backup.")
@click.argument("file", type=UserPath(allow_dash=True))
@click.option(
    "--data-dir", type=UserPath(), metavar="DIR", help="Folder to create. Default: $ORBIT_DATA_DIR, or NODE-ID.orbit."
)
@click.option("-n", "--node-id", metavar="[NS:]KEY", help="The node that will use it. Default: the first old voter.")
@click.option("--cluster-id", metavar="ID", help="Name of the cluster. Default: the old one, if it has its own CA.")
@key_options
@paused_option
@click.option("--until", metavar="TIME", help='Such as "2026-12-26 13:59", or 10m (ago). Default: the latest.')
@click.option("--actor", "actors", multiple=True, metavar="TYPE:KEY", help="Take only this actor. May be repeated.")
@click.option("--type", "types", multiple=True, metavar="TYPE", help="Take only this type's actors. May be repeated.")
@key_kind_option
@click.option("--yes", is_flag=True, help="With --actor or --type: change the cluster without asking.")
@asks_node
def restore(
    *,
    file: Path,
    until: str | None,
    actors: tuple[str, ...],
    types: tuple[str, ...],
    key_kind: str | None,
    yes: bool,
    node: Remote,
    as_json: bool,
    **options: Any,
) -> int:
    """Create a data directory from the backup FILE, and print the command that starts the cluster on it.

    The CA's keys are taken from the backup, or from FILE.keys. Further nodes must join with empty data directories,
    because the old cluster's nodes are refused. An existing store is never changed.

    Scheduled calls and runs wait for `orbit-lite resume`, because they may have run since the backup.

    FILE may be the folder of `backup --follow`. Without a zone, --until is in local time.

    With --actor or --type, no directory is created. Instead, the chosen actors from the backup replace the same actors
    in the running cluster. That cluster is not paused, so if they have open runs or due calls, you must give
    --no-paused.
    """
    from orbit_lite.node.backup.until import Until

    context = click.get_current_context()
    if (types or actors) and any(value not in (None, False) for value in options.values()):
        raise click.UsageError("--actor and --type change the running cluster: omit the options for a new one")
    if not types and not actors and (yes or context.get_parameter_source("endpoint") is ParameterSource.COMMANDLINE):
        raise click.UsageError("--yes and --endpoint need --actor or --type: a whole backup makes a new cluster")
    if until is not None and not file.is_dir():
        raise click.UsageError(f"--until needs the folder of `backup --follow`, and {file} is none")
    wanted = Until.parse(until) if until is not None else Until() if file.is_dir() else None
    if types or actors:
        chosen = chosen_actors(types, actors, key_kind, node)
        may_repeat = options["paused"] is False
        return _restore_actors(
            file, wanted, types, chosen, node, may_repeat=may_repeat, is_confirmed=yes, as_json=as_json
        )
    restore_node(file, wanted, as_json=as_json, **options)
    return 0


@ended_by_sigterm()
def restore_node(
    file: Path,
    until: Until | None,
    *,
    keys: Path | None,
    without_keys: bool,
    passphrase_file: Path | None,
    paused: bool | None,
    as_json: bool,
    **said: Any,
) -> None:
    """Create a node's data directory from a backup, and print the result. Raises OrbitError.

    Args:
        until: the point in time to restore, if `file` is the folder of `backup --follow`.
        said: the node's settings from the command line, such as `data_dir` and `node_id`.
    """
    from orbit_lite._base.files import keeping_owner
    from orbit_lite.node import NodeConfig, load_config
    from orbit_lite.node.backup.moments import Moment, open_moment
    from orbit_lite.node.backup.restore import Destination, open_pipe, restore
    from orbit_lite.node.settings.naming import identified
    from orbit_lite.node.settings.values import derived_seed_id
    from orbit_lite.storage.backup import time_of

    environ = {name: os.environ[name] for name in ("ORBIT_DATA_DIR", "ORBIT_NODE_ID") if name in os.environ}
    config = load_config(environ=environ, overrides=said, search=()).config
    for seed, url in config.seed_nodes.items():
        if seed == derived_seed_id(url):
            raise ConfigurationError(
                f"option: cluster.seed_nodes = {url!r}: expected ID@URL, since the founders are known by their ids"
            )
    sources = key_sources(keys, passphrase_file, without_keys=without_keys, may_ask=True)
    cluster_id = None if said["cluster_id"] is None else config.cluster_id
    with ExitStack() as opened:
        meter = opened.enter_context(Meter(as_json=as_json))

        def node_of(former: Configuration | None) -> NodeId:
            return config.node_id or min(former.voters if former else (), default=NodeId("node-1"))

        @cache
        def destination_for(node_id: NodeId) -> Destination:
            data_dir = config.data_dir or identified(NodeConfig(node_id=node_id)).data_dir or Path()
            opened.enter_context(keeping_owner(data_dir))
            return opened.enter_context(Destination(data_dir))

        if is_stream(file):
            pipe, spool = opened.enter_context(piped(file))
            backup = open_pipe(pipe, spool, lambda report: destination_for(node_of(report.configuration)), meter)
            at = Moment(opened.enter_context(backup), time_of(backup.report))
        else:
            at = opened.enter_context(open_moment(file, until, meter))
        report, former = at.backup.report, at.backup.report.configuration
        node_id = node_of(former)
        destination = destination_for(node_id)
        data_dir = destination.data_dir
        others = config.seed_nodes.keys() - {node_id}
        beginning = restore(
            at, sources, destination, node_id, cluster_id=cluster_id, others=others, is_paused=paused is not False
        )
    configuration = beginning.configuration
    if as_json:
        print_json(
            {
                "store": str(store_of(data_dir)),
                "data_dir": str(data_dir),
                "node": str(node_id),
                "taken_ms": report.taken_ms or None,
                "time": at.text,
                "through": report.through,
                "last_term": report.last_term,
                "cluster_id": configuration.cluster_id,
                "members": members_document(configuration),
                "former_cluster_id": None if former is None else former.cluster_id,
                "former_members": members_document(former),
                "has_keys": beginning.has_keys,
                "paused": beginning.is_paused,
                "revoked": list(beginning.revoked),
                "warnings": beginning.warnings,
            }
        )
        return
    pairs: list[tuple[str, object]] = [
        ("store", store_of(data_dir)),
        ("restored", f"entries up to {report.through} (term {report.last_term})"),
        ("time", at.text),
        ("was", cluster_text(former)),
        ("now", cluster_text(configuration)),
    ]
    if beginning.has_other_keys:
        pairs.append(("keys", "of a later CA than the backup's: its clients and operators keep their cluster files"))
    elif beginning.has_keys:
        pairs.append(("keys", "restored: clients and operators keep their cluster files"))
    if beginning.revoked:
        pairs.append(("revoked", ", ".join(beginning.revoked)))
    print_pairs(pairs)
    print_next(beginning, data_dir, node_id)


def print_next(beginning: Beginning, data_dir: Path, node_id: NodeId) -> None:
    """Print the command that starts the restored or recovered cluster, and any warnings."""
    configuration = beginning.configuration
    others = [member for member in configuration.members if member.node_id != node_id]
    if not beginning.is_of_nodes:
        folder, cluster_id = str(store_of(data_dir)), configuration.cluster_id
        print(f"\nNext: start this member's RaftApp with folder={folder!r} and cluster_id={cluster_id!r}.")
        print(f"A RaftConsensus of your own takes that cluster_id, and store=SqliteLogStore.open({folder!r}).")
        if others:
            print(f"Restore the same file in the same way for {names(others)}, before they start.")
        print("Further members need join=True and an empty folder. Add them by `orbit-lite raft add`, or `add_node`.")
        warn(*beginning.warnings)
        return
    name = Identity.of_node(configuration.cluster_id, node_id).name
    words = ["orbit-lite", "serve", "--node-id", name, "--data-dir", str(data_dir)]
    renamed = ["--cluster-id", configuration.cluster_id] if configuration.cluster_id != "default" else []
    if others:
        print(f"\nNext: restore the same file in the same way for {names(others)}, then start them all with cluster id")
        print(f"{configuration.cluster_id} and their --seed-nodes.")
    else:
        secure = ["--new-cluster", "--secure"] if beginning.has_authority and not beginning.has_keys else []
        how = (
            "the command that `orbit-lite invite` prints"
            if beginning.has_authority
            else shell_line(["--join", "HOST:PORT", *renamed])
        )
        print(f"\nNext: start the node, with its usual further options:\n\n  {shell_line(words + renamed + secure)}\n")
        print(f"Stop the old nodes. Others join with empty data directories, and {how}.")
    if beginning.is_paused:
        print("Scheduled calls and runs wait for `orbit-lite resume`.")
    warn(*beginning.warnings)


@ended_by_sigterm()
def _restore_actors(
    file: Path,
    until: Until | None,
    types: Sequence[str],
    actors: Sequence[str],
    node: Remote,
    *,
    may_repeat: bool,
    is_confirmed: bool,
    as_json: bool,
) -> int:
    """Import the chosen actors from a backup into the running cluster, and return the exit status.

    Nothing changes unless `is_confirmed` is true, or the user confirms at a prompt. Without `may_repeat`, actors are
    refused whose work the cluster would do again.
    """
    from orbit_lite.model.actor_text import actor_to_text
    from orbit_lite.node.admin.data import client, offline
    from orbit_lite.node.backup.moments import open_moment

    def refuse_absent(chunk: lite.ExportChunk) -> None:
        """Raise ConfigurationError if the cluster lacks one of the requested actors that the backup lacks, too.

        `chunk` is a part of the cluster's reply to a request to export those actors.
        """
        for actor in client.absent_in(chunk):
            raise ConfigurationError(f"neither the backup nor the cluster has {actor}; {KEY_HINT}. Nothing was changed")

    with offline.scratch_file() as lines:
        with seekable(file) as source, Meter(as_json=as_json) as meter, open_moment(source, until, meter) as moment:
            time, absent = moment.text, offline.export_moment(moment, types, actors, lines, meter)
        if not may_repeat:
            _refuse_repeats(lines)
        if absent:
            run(client.download(node, (), [*map(actor_to_text, absent)], refuse_absent))
        name = f"the backup of {time.partition(' (')[0]}"
        send = partial(import_file, lines, node, replace=True, is_backup=True, is_quiet=as_json, source=name)
        plan = run(send(dry_run=True))
        warn(*moment.warnings)
        if not as_json:
            warn_unchecked(plan)
            pairs = [
                ("time", time),
                ("into", f"the cluster of {place_of(node.url).url}"),
                ("actors", f"{plan.actors:,}, with their rows, scheduled calls and runs"),
                ("replaces", f"{plan.existing:,} that the cluster has now"),
            ]
            print_pairs(pairs + [("deletes", f"{actor}, which did not exist then") for actor in absent])
            if not is_confirmed:
                is_confirmed = confirm("Change the running cluster?")
                if is_confirmed and not may_repeat:  # more calls may be due by now
                    _refuse_repeats(lines)
        imported = run(send()).imported if is_confirmed else 0
    if as_json:
        counts = {"actors": plan.actors, "existing": plan.existing, "imported": imported}
        print_json({"time": time, **counts, "absent": [*map(str, absent)], "warnings": plan.warnings})
    elif is_confirmed:
        print(f"\nrestored {imported:,} of {plan.actors:,}")
    return 0 if is_confirmed else Problem("nothing was changed", hint="--yes does it").show(as_json=as_json)


def _refuse_repeats(export: Path) -> None:
    """Raise ConfigurationError if an import of these actors might repeat their runs or scheduled calls."""
    from orbit_lite.actors.admin.repeats import repeats_in

    repeats = repeats_in(export)
    named = list(islice(repeats, _NAMED_REPEATS))
    if more := sum(1 for _ in repeats):
        named.append(f"{more:,} more")
    if named:
        raise ConfigurationError(
            f"this work may have been done since the backup, and would be done again at once: {', '.join(named)}. "
            "Nothing was changed; --no-paused restores it all the same"
        )


@click.command(short_help="Let scheduled calls and runs go on after a restore.")
@asks_node
def resume(*, node: Remote, as_json: bool) -> None:
    """Let scheduled calls and runs continue after `restore`. Calls that are overdue are made at once."""
    from orbit_proto.orbit import lite

    was_paused = ask(node, lambda its: lite.RaftAdminStub(its.channel).resume(lite.ResumeRequest())).was_paused
    text = "scheduled calls and runs go on" if was_paused else "no restore has paused the cluster"
    print_result({"was_paused": was_paused}, text, as_json=as_json)
