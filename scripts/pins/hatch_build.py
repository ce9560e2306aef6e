"""Reads this project's extra `locked` from requirements-dev.txt."""

from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


class Pins(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        lines = Path(self.root, "../../requirements-dev.txt").read_text(encoding="utf-8").splitlines()
        metadata["optional-dependencies"] = {"locked": [line.rstrip(" \\") for line in lines if "==" in line]}
