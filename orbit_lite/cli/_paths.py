"""The type of options and arguments that name a file or a folder."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from orbit_lite._text import path_of
from orbit_lite.errors import quote


class UserPath(click.Path):
    """A path that may begin with `~`, which no shell expands in `--option=~/x` or in a file of variables."""

    def __init__(self, *, exists: bool = False, file_okay: bool = True) -> None:
        super().__init__(exists=exists, file_okay=file_okay, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return super().convert(path_of(value), param, ctx)
        except ValueError as error:
            self.fail(f"{quote(str(value))!r} must be {error}", param, ctx)
