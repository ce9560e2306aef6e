"""What a command that embeds `serve`, such as Django's `orbit_serve`, adds to the settings of its node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_lite.node import LoadedConfig, NodeConfig
    from orbit_lite.node._reload import Reloader


@dataclass(frozen=True, kw_only=True)
class Project:
    """The program that the node serves.

    Attributes:
        identity: is the same in each release of the project, and differs between projects.
        folder: for a node whose options, file and variables give it no other place for the state.
        complete: returns the user's settings with what the project needs, such as its actors.
        reloader: for `--reload`.
    """

    identity: str
    folder: Path
    complete: Callable[[LoadedConfig], NodeConfig]
    reloader: Reloader
