"""The options for a node's configuration, and the command `config`, which prints the configuration.

Options override the environment, which overrides the file, which overrides the defaults. `--no-config` reads no file;
the demo starts its nodes that way.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli.options import WholeNumber, json_option
from orbit_lite.cli.output import json_text, print_json, print_table
from orbit_lite.cli.paths import UserPath
from orbit_lite.cli.telling import warn

if TYPE_CHECKING:
    from orbit_lite.node import LoadedConfig


_Function = TypeVar("_Function", bound=Callable[..., Any])

#: Defaults of a standalone node. An OrbitNode in a user's program opens no such port.
_DEFAULTS = {"protocols.http.port": "auto"}

_OPTIONS = (
    click.option("-c", "--config", "config_file", type=UserPath(), metavar="FILE", help="TOML file to read."),
    click.option("--no-config", is_flag=True, help="Read no configuration file, not even from the default places."),
    click.option("-b", "--bind", metavar="ADDRESS", help="Address to listen on."),
    click.option(
        "-p", "--grpc-port", "port", type=WholeNumber(0, 65535), help="Port to listen on; 0 chooses a free one."
    ),
    click.option(
        "-H",
        "--http-port",
        metavar="PORT",
        help="Port of the admin page; off: none. Default: 8080, or the next free one.",
    ),
    click.option("-n", "--node-id", metavar="[NS:]KEY", help="Identity of the node. Default: its folder's, or random."),
    click.option("--advertise", metavar="HOST[:PORT]", help="Address at which other nodes reach this node."),
    click.option("--new-cluster", is_flag=True, default=None, help="Create a new cluster, which other nodes can join."),
    click.option(
        "--join",
        multiple=True,
        metavar="[TOKEN@]HOST:PORT,...",
        help="Join the cluster of these nodes. One of them must be running.",
    ),
    click.option(
        "--cluster-file",
        metavar="FILE",
        help="Join with a file from `orbit-lite cert export` or `cert create`.",
    ),
    click.option(
        "--secure/--insecure",
        default=None,
        help="Whether connections need certificates. Default: if others can reach the node, or with --new-cluster.",
    ),
    click.option(
        "-s", "--seed-nodes", multiple=True, metavar="ID@URL,...", help="Nodes to which this node announces itself."
    ),
    click.option(
        "--directory", metavar="URL", help="Find the other nodes through postgresql://… or etcd://HOST:PORT,HOST:PORT."
    ),
    click.option("--cluster-id", metavar="ID", help="Name of the cluster. Nodes of other clusters are refused."),
    click.option(
        "--actors",
        "actor_modules",
        multiple=True,
        metavar="MODULE",
        help="Module of actors to host, or MODULE:FUNCTION that registers them; repeat for more.",
    ),
    click.option("--shards", metavar="N|auto", help="Event loops that run actors; auto: one per core. Default: 1."),
    click.option("--shard-port", metavar="PORT", help="Port of shard 1; later shards count up. Default: free ports."),
    click.option(
        "--data-dir",
        metavar="DIR",
        help="Folder for the node's state. Default: with --new-cluster or --join, a folder named after the node or its "
        "port. Otherwise durable actors need this option, --state or --dev-mode.",
    ),
    click.option("--state", metavar="URL", help="Keep the state of actors in a database: postgresql://USER@HOST/NAME."),
    click.option("-l", "--log-level", metavar="LEVEL", help="debug, info, warning, error or critical."),
    click.option(
        "--log-format", type=click.Choice(["auto", "text", "json"]), help="auto: text on a terminal, else JSON."
    ),
    click.option(
        "-d",
        "--dev-mode",
        is_flag=True,
        default=None,
        help="For development: log level debug, and durable actors may be kept only in memory.",
    ),
)


def node_options(function: _Function) -> _Function:
    """Add all options that configure a node."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def load(options: Mapping[str, Any]) -> LoadedConfig:
    """Load a node's configuration from the values of `node_options`, the environment and the file.

    Print its warnings on stderr. Raises ConfigurationError.
    """
    from orbit_lite.node import load_config
    from orbit_lite.node.settings.loading import SEARCH_PATH
    from orbit_lite.security.signing.tools import can_sign

    said = dict(options)
    file, no_file = said.pop("config_file"), said.pop("no_config")
    if file is not None and no_file:
        raise click.UsageError("--config and --no-config contradict each other")
    environ = {name: value for name, value in os.environ.items() if not (no_file and name == "ORBIT_CONFIG")}
    said["actor_modules"] = said["actor_modules"] or None  # without the option, the file's modules apply
    for name in ("join", "seed_nodes"):  # accepts both `--join A,B` and `--join A --join B`
        said[name] = ",".join(said[name]) or None
    if said["new_cluster"] and said["secure"] is None and can_sign():
        said["secure"] = True  # even on one machine: so everything works there as it does on several
    loaded = load_config(
        file, environ=environ, overrides=said, defaults=_DEFAULTS, search=() if no_file else SEARCH_PATH
    )
    warn(*loaded.warnings)
    return loaded


@click.command(short_help="Show all settings and where they come from.")
@node_options
@click.option("--changed", is_flag=True, help="Show only settings that differ from the default.")
@json_option
def config(*, changed: bool, as_json: bool, **options: Any) -> None:
    """Show every setting of a node, its value, and where the value comes from.

    Accepts the options of `serve` and reads the same file and environment. It does not start a node.
    """
    loaded = load(options)
    rows = [row for row in loaded.rows() if not changed or row[2] != "default"]
    if as_json:
        file = None if loaded.path is None else str(loaded.path)
        settings = {key: {"value": value, "origin": origin} for key, value, origin in rows}
        print_json({"file": file, "settings": settings})
        return
    print(f"file: {loaded.path or 'none'}")
    shown = [(key, "-" if value is None else json_text(value, indent=None), origin) for key, value, origin in rows]
    print_table(["setting", "value", "origin"], shown, empty="every setting has its default")
