"""Keeps the deprecated arguments of `PeerStreams` working."""

from __future__ import annotations

from collections.abc import Callable

from orbit_lite._actors.old_forms import give_values
from orbit_lite._compat import warn
from orbit_lite.actors import ActorConfig
from orbit_lite.model import NodeId
from orbit_lite.services._old_forms import StreamConfig


def peer_streams(  # noqa: PLR0917  (those of PeerStreams)
    new: Callable[..., None], self: object, node_id: NodeId, resolver: object, pool: object, config: StreamConfig
) -> None:
    warn("PeerStreams with a StreamConfig", "pass an ActorConfig, and read results by actors.parse_result")
    new(self, node_id, resolver, pool, ActorConfig(invocation_timeout=config.request_timeout))
    give_values(self, "invoke")
