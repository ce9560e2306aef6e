"""Lets a command that embeds `serve`, such as Django's `orbit_serve`, add to the settings of its node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_lite._base.runtime.reload import Reloader
    from orbit_lite.node import LoadedConfig, NodeConfig


@dataclass(frozen=True, kw_only=True)
class Project:
    """The application on whose behalf a command embeds `serve`, such as a Django project.

    Attributes:
        identity: a text that is the same in each release of the project, and differs between projects.
        folder: the data folder to use if the node's settings name no other place for the state.
        is_in_development: whether `folder` may be used unasked. A deploy may replace it, with the project's code.
        complete: takes the user's settings, and returns them with the project's additions, such as its actors.
        reloader: restarts the process for `--reload`.
    """

    identity: str
    folder: Path
    is_in_development: bool
    complete: Callable[[LoadedConfig], NodeConfig]
    reloader: Reloader
