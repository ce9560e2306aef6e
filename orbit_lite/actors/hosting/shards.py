"""The actor system of one shard. `node.shards.supervisor` derives that of shard 0, which also acts for the others."""

from __future__ import annotations

import time
from collections.abc import Collection, Coroutine, Iterator
from typing import Any

from orbit_lite.actors import ActorSystem
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.dispatch import is_new_work
from orbit_lite.model import AddressableReference, Json, NodeId
from orbit_lite.model.shards import node_of, split_shard
from orbit_lite.telemetry import Sample


class ShardActors(ActorSystem):
    """The actor system of one shard, on a node that has several shards."""

    _crossed = 0

    @property
    def active(self) -> Collection[AddressableReference]:
        """The actors that are active in this shard."""
        return self._cells.keys()

    def _send(self, call: ActorCall, node_id: NodeId, *options: Any) -> Coroutine[Any, Any, Json]:
        # A draining shard serves whatever its siblings send, so they refuse new work themselves.
        if self._is_draining and is_new_work() and node_of(node_id) == node_of(self.node_id):
            raise self._draining()
        return super()._send(call, node_id, *options)

    def _note_forward(self, reference: AddressableReference, method: str, node_id: NodeId) -> None:
        self._crossed += node_of(node_id) == node_of(self.node_id)
        super()._note_forward(reference, method, node_id)

    async def quiesce(self, timeout: float) -> int:
        """Refuse new calls, and wait at most `timeout` seconds for the running calls. Return how many have ended.

        The actors stay active, because running methods of other shards may still call them.
        """
        self._is_draining, before = True, self._in_flight.ended - self._streams_cut
        await self._quiet(timeout)
        return max(0, self._in_flight.ended - self._streams_cut - before)

    def samples(self) -> Iterator[Sample]:
        """Yield the actor system's metrics, and this shard's CPU time, actors and calls, labelled with its number."""
        yield from super().samples()
        labels = {"shard": str(split_shard(self.node_id)[1])}
        yield Sample("orbit_shard_cpu_seconds_total", time.thread_time(), labels)
        yield Sample("orbit_shard_actors", len(self._cells), labels)
        yield Sample("orbit_shard_calls_total", self.stats.calls, labels)
        yield Sample("orbit_shard_crossed_calls_total", self._crossed, labels)
