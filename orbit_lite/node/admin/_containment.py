"""What a node does about blocked event loops, and about the calls that may have ended it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from orbit_lite.directory.replicated._service import STUCK_PATH, stuck_report
from orbit_lite.errors import ClusterError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.shards import split_shard
from orbit_lite.node._watchdog import Recipient, Watchdog
from orbit_lite.node.admin._stalls import Stalls
from orbit_lite.node.hosting import Hosting, make_pool
from orbit_lite.node.protection import Protection
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.services.admin.diagnosis import Stall, send_stall
from orbit_proto.orbit import lite

__all__ = ["Containment"]

#: Members that hear of a stall, besides those that hold its actors.
_MOST_TOLD: Final = 20


class Containment:
    """Runs the watchdog of shard 0, and speaks for all shards.

    voters: returns the addresses that can keep stuck actors from moving. shards: asks the other shards, if any.
    """

    def __init__(
        self,
        config: NodeConfig,
        hosting: Hosting,
        protection: Protection,
        stalls: Stalls,
        *,
        voters: Callable[[], Sequence[str]],
        shards: Callable[..., Awaitable[list[Any]]] | None,
    ) -> None:
        #: Ends the process, from any thread. Only a program that is nothing but a node sets it.
        self.exit: Callable[[], None] | None = None
        self._config = config
        self._hosting = hosting
        self._stalls = stalls
        self._voters = voters
        self._shards = shards
        self.part = Watchdog(
            hosting.actors,
            config,
            note=stalls.note,
            recipients=self._recipients,
            make_pool=lambda: make_pool(config, protection),
            on_limit=self._give_up,
        ).part

    def _recipients(self) -> Sequence[Recipient]:
        others = self._hosting.routes.others[:_MOST_TOLD]
        told: list[Recipient] = [(url, lambda channel, stall, _: send_stall(channel, stall)) for url in others]
        return [*((url, self._hold) for url in self._voters()), *told]

    async def _hold(self, channel: Any, _: Stall, actors: Sequence[AddressableReference]) -> None:
        if actors:
            report = stuck_report(self._hosting.actors.node_id, actors)
            await channel.unary_unary(STUCK_PATH, report, lite.StuckReply)

    def _give_up(self) -> None:
        config = self._config
        is_in_cluster = config.raft or config.directory is not None or self._hosting.routes.others
        if self.exit is not None and config.exit_on_stall and is_in_cluster:
            self.exit()

    def note(self, stall: Stall) -> None:
        """Take the report of a shard or of another member. A shard on a thread ends only with its node."""
        self._stalls.note(stall)
        is_ours = split_shard(NodeId.parse(stall.node_id))[0] == self._hosting.actors.node_id
        if is_ours and self._config.shard_carrier == "thread" and stall.seconds >= self._config.stall_timeout:
            self._give_up()

    async def judge(self, life: str, mark: str) -> bool | None:
        """Return the verdict of the shard that knows the life; see `Probation.verdict`. Raises OrbitError."""
        if (own := self._hosting.probation.verdict(life, mark)) is not None or self._shards is None:
            return own
        verdicts = await self._shards("verdict", life, mark)
        known: bool | None = next((verdict for verdict in verdicts if verdict is not None), None)
        if known is None and len(verdicts) < len(self._hosting.ports):
            raise ClusterError("a shard does not answer yet", retryable=True)
        return known
