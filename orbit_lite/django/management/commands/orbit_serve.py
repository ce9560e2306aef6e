"""`manage.py orbit_serve`: `orbit-lite serve` for the project's tasks."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast

from django.conf import settings
from django.core.management.base import BaseCommand

from orbit_lite.cli._node.serve import options_for_project
from orbit_lite.cli.main import main
from orbit_lite.django._discovery import declared_tasks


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
        folder = Path(getattr(settings, "BASE_DIR", ""), "tasks.orbit")
        status = main(["serve", *args, *options_for_project(args, lambda _: ["orbit_lite.django:setup"], folder)])
        if status:
            raise SystemExit(status)  # `serve` has said why
