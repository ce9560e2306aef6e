"""`orbit.lite.Rebalancing`: operators move actors to nodes that have joined."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

from orbit_lite.converters._derived import Converter
from orbit_lite.services.callers import refuse_remote
from orbit_lite.services.streaming import ClosingService
from orbit_proto.orbit import lite

__all__ = ["Progress", "RebalancingService", "request_rebalance"]


@dataclass(frozen=True, slots=True)
class Progress:
    """One node's rebalancing progress.

    active: its actors before. planned: how many are to move, by their new node. kept: how many belong elsewhere and are
    not movable, by type. moved: how many have left.
    """

    active: int = 0
    planned: Mapping[str, int] = field(default_factory=dict)
    kept: Mapping[str, int] = field(default_factory=dict)
    moved: int = 0


class _ProgressConverter(Converter[Progress, lite.RebalanceProgress]):
    """Each answer to Rebalance."""


class RebalancingService(ClosingService, lite.RebalancingBase):
    """rebalance: `Rebalancer.rebalance`. allow_remote: let other machines move actors that then lose their state."""

    def __init__(
        self, rebalance: Callable[[float, Collection[str]], AsyncGenerator[Progress, None]], *, allow_remote: bool
    ) -> None:
        self._rebalance = rebalance
        self._allow_remote = allow_remote

    async def rebalance(self, rebalance_request: lite.RebalanceRequest) -> AsyncGenerator[lite.RebalanceProgress, None]:
        """Move this node's actors that belong elsewhere, and yield the progress."""
        rate, include = rebalance_request.rate, rebalance_request.include
        if rate and include:
            refuse_remote("move actors that are not movable", allow=self._allow_remote)
        async with aclosing(self._rebalance(rate, include)) as steps:
            async for step in steps:
                yield _ProgressConverter.to_proto(step)


async def request_rebalance(channel: Any, rate: int, include: Collection[str] = ()) -> AsyncGenerator[Progress, None]:
    """Have one node move `rate` actors a second, and yield its progress. 0 = only plan. Raises OrbitError."""
    replies: Any = lite.RebalancingStub(channel).rebalance(lite.RebalanceRequest(rate, list(include)))
    async with aclosing(replies):
        async for reply in replies:
            yield _ProgressConverter.from_proto(reply)
