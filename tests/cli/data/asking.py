"""Runs the verbs of the command line against a node."""

from __future__ import annotations

import asyncio
from typing import Any

from orbit_lite import OrbitNode


def asker(orbit: Any, node: OrbitNode) -> Any:
    return lambda *words: asyncio.to_thread(orbit, *words, "-e", node.url, "--timeout", 50)
