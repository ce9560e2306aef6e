"""The command `serve`: run one node in this process."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.exits import exit_by
from orbit_lite._base.runtime.pauses import compile_early, limit_pauses
from orbit_lite._base.system.processes import allow_more_files, allow_restarts
from orbit_lite._base.system.shell import shell_word
from orbit_lite.cli.cluster.certificates import join_command
from orbit_lite.cli.node.project import Project
from orbit_lite.cli.node.settings import load, node_options
from orbit_lite.cli.options import json_option, run
from orbit_lite.cli.output import is_terminal, print_json
from orbit_lite.cli.problems import Problem
from orbit_lite.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from orbit_lite._base.runtime.reload import Reloader
    from orbit_lite.node import LoadedConfig, NodeConfig
    from orbit_lite.node.node import OrbitNode


_RELOAD_DRAIN = 1.0  # seconds for running calls after the program has changed
_FORCED_EXIT = "the node has stopped, and exits without waiting for the threads or tasks that are left"


@click.command()
@node_options
@click.option("--die-with-parent", is_flag=True, help="Stop when stdin closes, as it does when the parent ends.")
@click.option("--reload", is_flag=True, help="For development: restart when a file of the program changes.")
@json_option
def serve(*, die_with_parent: bool, reload: bool, as_json: bool, **options: Any) -> None:
    """Run a node until it is stopped.

    To save durable actors, workflows and jobs, pass --data-dir or --state, or start the node in a cluster.

    When the node listens, it prints a line on stdout; with --json, an object with node_id, url, port, http_url and pid.
    It may still wait for its cluster or database then: `orbit-lite health` tells when it is ready.

    SIGTERM or Ctrl-C lets running calls finish, and then stops the node. A second signal stops it at once, except for
    a SIGTERM within a second of the first SIGTERM. SIGHUP reloads the log level and the seed nodes.
    """
    limit_pauses()
    allow_more_files()
    if reload:
        allow_restarts()
    from orbit_lite.node.node import OrbitNode

    project = click.get_current_context().find_object(Project)
    run_node = partial(
        serve_node, OrbitNode, options, die_with_parent=die_with_parent, as_json=as_json, project=project
    )
    if not reload:
        run_node()
        return
    from orbit_lite._base.runtime.reload import Reloader

    reloader = Reloader(partial(print, file=sys.stderr)) if project is None else project.reloader
    reloader.run(partial(run_node, reloader=reloader), lambda error: Problem.of(error).show(as_json=as_json))


def serve_node(
    make: Callable[[NodeConfig], OrbitNode],
    options: Mapping[str, Any],
    *,
    die_with_parent: bool,
    as_json: bool,
    reloader: Reloader | None = None,
    project: Project | None = None,
) -> None:
    """Load the configuration, create a node, and run it until it is stopped.

    Args:
        make: creates the node from the configuration.
        options: the values of the command-line options that `node_options` adds.
    """
    from orbit_lite.cli.runner.logs import NodeLogging
    from orbit_lite.node.certificates import Standing, with_cluster_file
    from orbit_lite.node.security.clusters import remember
    from orbit_lite.node.settings.known_folders import check_project, remember_project
    from orbit_lite.node.settings.naming import with_raft
    from orbit_lite.node.whole_process import end_with_stdin, exit_blocked, invited

    def reload() -> NodeConfig:
        return _config_of(load(options), project)

    loaded = load(options)
    given = invited(_config_of(loaded, project))
    if project is not None:
        check_project(with_raft(with_cluster_file(given)), project.identity, loaded.config.data_dir)
        if reloader is None:
            _check_place(loaded.config, project)  # second, because `check_project` may know where the state is
    config = given if reloader is None else _with_disk(given)
    new_folder = None if config.data_dir is None or os.path.lexists(config.data_dir) else config.data_dir
    node_logging = NodeLogging(config.log_level, config.log_format)
    if loaded.origins["logging.level"] == "server.dev_mode":  # an idle cluster makes several calls a second
        logging.getLogger("orbit_lite.calls").setLevel(logging.INFO)
    sys.path.insert(0, str(Path.cwd()))  # users keep their actors there; `python -m` does the same
    if die_with_parent:
        threading.Thread(target=end_with_stdin, name="parent watch", daemon=True).start()
    node = make(config)
    if new_folder is not None:  # another folder may also have files that belong in git
        with suppress(OSError):
            (new_folder / ".gitignore").write_text("*\n", encoding="utf-8")
    # Without --reload, the same command may keep the state in memory. A project's node has a note of its own.
    node._is_remembered = config is given and project is None
    node._needs_place = not config.dev_mode
    node._containment.exit = exit_blocked
    node._on_loaded = node_logging.settle
    tasks = Tasks()

    async def make_way() -> None:
        await node.drain(_RELOAD_DRAIN)
        node.request_stop()

    def ready() -> None:
        if project is not None:
            remember_project(node.config, project.identity)
        _tell_ready(node, as_json=as_json)
        compile_early()
        if reloader is not None:
            loop = asyncio.get_running_loop()
            reloader.on_change(partial(loop.call_soon_threadsafe, lambda: tasks.spawn(make_way(), "reload")))
        if node.certificates.has_authority and not die_with_parent:
            remember(node.certificates.file, node.url)  # for the commands that ask a node
        if node.config.raft:
            tasks.spawn(_warn_if_paused(node), "pause")
        if node.certificates.standing is Standing.FOUNDER and not as_json:
            tasks.spawn(_tell_how_to_join(node), "invitation")

    async def serve_and_exit() -> None:
        try:
            await node.serve_forever(reload, on_ready=ready)
        finally:
            if node._drain_deadline and reloader is None:  # a reload needs the process
                status = 0 if node._refusal is None else 1
                exit_by(node._drain_deadline, status, logging.getLogger("orbit_lite.node"), _FORCED_EXIT)

    run(serve_and_exit())


def _config_of(loaded: LoadedConfig, project: Project | None) -> NodeConfig:
    """Return the node's configuration: the user's settings, completed by `project` if one is given.

    A project is an application that embeds `serve`, such as a Django project. It adds its actors to the configuration.
    If the node would otherwise keep its state only in memory, the project's folder becomes the data folder.
    """
    if project is None:
        return loaded.config
    config = project.complete(loaded)
    return replace(config, data_dir=project.folder) if _is_in_memory(config) else config


def _check_place(config: NodeConfig, project: Project) -> None:
    """Raise ConfigurationError if a project in production would use its default folder, which a deploy may lose."""
    if project.is_in_development or config.dev_mode or not _is_in_memory(config):
        return
    advice = "give --state URL, or --data-dir DIR with a folder that your deploys keep"
    if project.folder.exists():
        folder = shell_word(project.folder)
        advice = f"give --data-dir {folder}, where they are so far. If deploys replace that folder, move it first"
    raise ConfigurationError(f"without DEBUG, the node must be told where to save its runs: {advice}")


def _is_in_memory(config: NodeConfig) -> bool:
    """Return whether the configuration is for a standalone node that keeps the state of actors only in memory."""
    return not (config.raft or config.data_dir or config.state or config.seed_nodes or config.directory)


def _with_disk(config: NodeConfig) -> NodeConfig:
    """Return the configuration for `serve --reload`, whose restarts must not lose the state of actors.

    If the state would be kept only in memory, a data folder is added. Otherwise the configuration is unchanged.
    """
    if not _is_in_memory(config):
        return config
    folder = Path(f"reload-{config.port}.orbit")
    print(
        f"the state of actors is kept in {folder}: delete it to start afresh, without its actors and runs",
        file=sys.stderr,
    )
    return replace(config, data_dir=folder)


def _tell_ready(node: OrbitNode, *, as_json: bool) -> None:
    if as_json:
        ready = {
            "event": "ready",
            "node_id": str(node.node_id),
            "url": node.url,
            "port": node.port,
            "http_url": node.http_url or None,
            "pid": os.getpid(),
        }
        print_json(ready, indent=None)
    else:
        print(f"node {node.node_id} serves at {node.url}")
        if node.http_url:
            print(f"admin page: {node.http_url}")


async def _warn_if_paused(node: OrbitNode) -> None:
    """Log a warning if a restore has paused the cluster. The node knows that once it is ready."""
    from orbit_lite.node.backup.machine import PAUSED

    while not node.readiness().is_ready:  # noqa: ASYNC110  # readiness has no event
        await asyncio.sleep(1.0)
    if PAUSED in node._warnings():
        logging.getLogger("orbit_lite.node").warning("%s", PAUSED)


async def _tell_how_to_join(node: OrbitNode) -> None:
    """Print the command by which another node joins the new cluster."""
    from orbit_lite.config import SecretUrl
    from orbit_lite.node import NodeConfig

    config = node.config
    modules = "".join(f" --actors {shell_word(module)}" for module in config.actor_modules)
    directory = f" --directory {shell_word(SecretUrl(config.directory).shown)}" if config.directory else ""
    if config.bind == NodeConfig().bind:  # no other machine can reach it
        command = join_command(f"localhost:{node.port}", cluster_id=config.cluster_id, bind=None)
        port = node.port + 1
        if port == config.http_port:
            port += 1
        print(f"Add a node in another terminal:\n\n  {command} --grpc-port {port}{modules}{directory}\n")
        return
    if not is_terminal():  # a log must not get the invitation's secret
        print("`orbit-lite invite` prints the command that lets other machines join")
        return
    try:
        place = await node.invite()
    except OrbitError as error:
        print(f"no other node can join yet: {error}. `orbit-lite invite` tries again", file=sys.stderr)
        return
    command = join_command(place, cluster_id=config.cluster_id)
    print(f"Run this on other machines, within a day, to let them join:\n\n  {command}{modules}{directory}\n")
