"""`manage.py orbit_serve`: `orbit-lite serve` for the project's tasks."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

import click
from django.conf import settings
from django.core.management.base import BaseCommand

from orbit_lite.cli._node.serve import is_in_memory, serve
from orbit_lite.cli._node.settings import load
from orbit_lite.cli.main import main
from orbit_lite.django._discovery import declared_tasks
from orbit_lite.errors import OrbitError

_SETUP = "orbit_lite.django:setup"
#: The options of `serve` that are no settings of its node.
_NO_SETTINGS = ("as_json", "die_with_parent", "reload")


class Command(BaseCommand):  # type: ignore[misc]  # Django ships no types
    help = (
        "Runs a node for the project's tasks. It takes all options of `orbit-lite serve`. Unless they name a folder, "
        "a database or a cluster, the node keeps its data in the folder tasks.orbit."
    )

    def create_parser(self, prog_name: str, subcommand: str, **options: Any) -> ArgumentParser:
        """Return a parser that leaves the options which Django does not know to `serve`."""
        parser: Any = super().create_parser(prog_name, subcommand, allow_abbrev=False, **options)

        def parse_args(args: Sequence[str]) -> Namespace:
            known: Namespace
            known, others = parser.parse_known_args(args)
            known.args = others
            return known

        parser.parse_args = parse_args
        return cast(ArgumentParser, parser)

    def handle(self, *args: str, **_: object) -> None:
        """Serve until the node is stopped."""
        declared_tasks()  # a module may use the ORM when it is imported, which Django forbids in an event loop
        status = main(["serve", *args, *_added_options(args)])
        if status:
            raise SystemExit(status)  # `serve` has said why


def _added_options(args: Sequence[str]) -> list[str]:
    """Return the options for the project's tasks, and for a folder if the node would have none."""
    try:
        options = serve.make_context("serve", list(args)).params
        config = load({name: options[name] for name in options.keys() - _NO_SETTINGS}).config
    except (click.ClickException, OrbitError):  # `serve` reports that
        return []
    modules = [_SETUP] if options["actor_modules"] else [*config.actor_modules, _SETUP]  # a flag replaces the file's
    added = [f"--actors={module}" for module in modules]
    if is_in_memory(config):
        added.append(f"--data-dir={Path(getattr(settings, 'BASE_DIR', ''), 'tasks.orbit')}")
    return added
