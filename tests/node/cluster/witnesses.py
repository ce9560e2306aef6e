"""Actors that tell where they live, on nodes whose directory is in etcd or PostgreSQL."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from orbit_lite import OrbitNode, actor
from orbit_lite.directory.etcd.view import View


@actor("Witness")
class Witness:
    context: Any

    async def home(self) -> tuple[str, int]:
        return self.context.node_id.key, self.context.epoch


async def homes(node: OrbitNode) -> list[tuple[str, int]]:
    return await asyncio.gather(*(node.actor(Witness, number).home() for number in range(30)))


@pytest.fixture(autouse=True)
def no_cold_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the wait after a node's first listing, so that leases can be long enough for an overloaded machine."""
    replace = View.replace

    def trust(view: View, *listing: Any) -> object:
        lost = replace(view, *listing)
        if view.listings == 1:
            view.blind_until = None
        return lost

    monkeypatch.setattr(View, "replace", trust)
