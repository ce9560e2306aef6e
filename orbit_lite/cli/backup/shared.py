"""Options and formatting helpers that the commands for backups and stores share."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite._base.text import SETTINGS_LIMIT, trim
from orbit_lite.cli.output import is_terminal
from orbit_lite.cli.paths import UserPath, text_in
from orbit_lite.cli.telling import warn
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Json

if TYPE_CHECKING:
    from orbit_lite.node.backup.keys import KeySources
    from orbit_lite.raft import Configuration, Member


_Function = TypeVar("_Function", bound=Callable[..., Any])
paused_option = click.option(
    "--paused/--no-paused",
    default=None,
    help="Whether scheduled calls and runs wait for `orbit-lite resume`. Default: they wait.",
)


def key_options(function: _Function) -> _Function:
    """Decorate a command with the options that say where the keys of the cluster's CA come from in a restore."""
    keys = "Take the keys, and any newer revocations, from this key file, backup or stopped voter's folder."
    for option in (
        click.option("--without-keys", is_flag=True, help="Use no keys. The node makes a new CA."),
        click.option("--keys", type=UserPath(), metavar="PATH", help=keys),
        click.option(
            "--passphrase-file",
            type=UserPath(allow_dash=True),
            metavar="FILE",
            help="Holds the passphrase of the keys.",
        ),
    ):
        function = option(function)
    return function


def key_sources(
    keys: Path | None = None, passphrase_file: Path | None = None, *, without_keys: bool = False, may_ask: bool = False
) -> KeySources:
    """Bundle the values of `key_options` into a `KeySources`, which reads the passphrase only when it is needed.

    Args:
        may_ask: without `passphrase_file`, prompt for the passphrase if stdin is a terminal.
    """
    from orbit_lite.node.backup.keys import KeySources, NoPassphrase

    @cache  # a pipe gives it once
    def passphrase() -> str:
        if passphrase_file is not None:
            return read_passphrase(passphrase_file)
        if may_ask and is_terminal(sys.stdin):
            return trim(click.prompt("Passphrase of the keys", hide_input=True, err=True))
        raise NoPassphrase("the keys have a passphrase: name its file with --passphrase-file, or say --without-keys")

    return KeySources(keys, without_keys, passphrase, warn)


def read_passphrase(file: Path) -> str:
    """Return the passphrase in the first line of a file. Raises ConfigurationError if it is empty, or IoError."""
    passphrase = trim(text_in(file, SETTINGS_LIMIT).partition("\n")[0])
    if not passphrase:
        raise ConfigurationError(f"{file}: its first line must be the passphrase, and is empty")
    return passphrase


def store_of(data_dir: Path) -> Path:
    from orbit_lite.node.backup.past import find_store

    return find_store(data_dir)


def span(indices: range) -> Json:
    return [indices[0], indices[-1]] if indices else None


def names(members: Iterable[Member]) -> str:
    """Return the members' node ids with commas between them, or "none"."""
    return ", ".join(str(member.node_id) for member in members) or "none"


def members_document(configuration: Configuration | None) -> Json:
    """Return the members of a Raft configuration as a JSON list, with each member's id, address and right to vote."""
    members = () if configuration is None else configuration.members
    return [
        {"node": str(member.node_id), "address": member.address or None, "voter": member.voter} for member in members
    ]


def cluster_text(configuration: Configuration | None) -> str:
    """Return the members and the id of a cluster as text."""
    return (
        "unknown" if configuration is None else f"{names(configuration.members)} in cluster {configuration.cluster_id}"
    )
