"""Limits the damage of a blocked event loop: reports it to other members, and ends the process if it lasts too long.

It also answers whether a call has crashed this node.

A blocking actor stays on its node only with at least three Raft voters, or with `--directory` and at most 16 nodes. It
also moves if it holds the GIL. Shards in subinterpreters are not checked.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from orbit_lite._base.runtime.debuggers import is_debugged
from orbit_lite.actors.calls.probation import Probation
from orbit_lite.actors.threads import Threads
from orbit_lite.directory.replicated.service import STUCK_PATH, stuck_report
from orbit_lite.errors import ClusterError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.shards import split_shard
from orbit_lite.node.admin.node import Node
from orbit_lite.node.admin.stalls.watchdog import Recipient, Watchdog
from orbit_lite.node.admin.status.diagnosis import Stall, send_stall
from orbit_lite.node.admin.status.stalls import Stalls
from orbit_lite.node.services.actors.routes import Routes
from orbit_lite.rpc import ConnectionPool
from orbit_proto.orbit import lite

#: The most members that get the report of a stall, besides the voters that keep its actors from moving.
_MOST_TOLD: Final = 20


@dataclass(eq=False, repr=False)
class Containment:
    """Handles stalls on one node. A *stall* is a period in which some code blocks an event loop.

    It runs the watchdog that detects stalls of the node's first event loop (shard 0). It also receives the reports of
    the other shards' stalls.

    Attributes:
        voters: returns the addresses of the members to notify of a stall: with Raft, the other voters. They are told
            which actors are still running a method here, so that they can keep those actors from starting elsewhere.
        make_pool: returns a new connection pool, with which the watchdog sends reports while the loop is blocked.
    """

    node: Node
    routes: Routes
    threads: Threads
    probation: Probation
    stalls: Stalls
    voters: Callable[[], Sequence[str]]
    make_pool: Callable[[], ConnectionPool]

    def __post_init__(self) -> None:
        #: Ends the process, from any thread. Only a program that is nothing but a node sets it.
        self.exit: Callable[[], None] | None = None
        #: When a debugger was last seen during a stall of the node, if that was alone.
        self._debugged_at = -math.inf
        self.part = Watchdog(
            self.node.actors,
            self.node.config,
            self.threads,
            self.probation,
            note=self.note,
            recipients=self._recipients,
            make_pool=self.make_pool,
            on_limit=self._give_up,
        ).part

    def _recipients(self) -> Sequence[Recipient]:
        others = self.routes.others[:_MOST_TOLD]
        told: list[Recipient] = [(url, lambda channel, stall, _: send_stall(channel, stall)) for url in others]
        return [*((url, self._hold) for url in self.voters()), *told]

    async def _hold(self, channel: Any, _: Stall, actors: Sequence[AddressableReference]) -> None:
        if actors:
            report = stuck_report(self.node.node_id, actors)
            await channel.unary_unary(STUCK_PATH, report, lite.StuckReply)

    def _give_up(self) -> None:
        config = self.node.config
        is_in_cluster = config.raft or config.directory is not None or self.routes.others
        if self.exit is None or not config.exit_on_stall or not is_in_cluster:
            return
        self._look_for_debugger()
        if time.monotonic() - self._debugged_at >= config.stall_timeout:  # pdb removes its hooks at `continue`
            self.exit()

    def _look_for_debugger(self) -> None:
        if self.routes.is_alone and is_debugged():
            self._debugged_at = time.monotonic()

    def note(self, stall: Stall) -> None:
        """Record a report from a shard or another member that its event loop is blocked (a *stall*).

        A shard that runs on a thread of this process cannot be killed by itself. So if such a shard has been blocked
        for `stall_timeout`, the whole process is ended, provided that the settings allow it.
        """
        self.stalls.note(stall)
        config = self.node.config
        is_ours = split_shard(NodeId.parse(stall.node_id))[0] == self.node.node_id
        if is_ours:
            self._look_for_debugger()
        if is_ours and config.shard_carrier == "thread" and stall.seconds >= config.stall_timeout:
            self._give_up()

    async def judge(self, incarnation: str, record_id: str) -> bool | None:
        """Return whether an attempt at an actor call has crashed this node's process, or made the node lose its lease.

        This asks `Probation.verdict` on all shards. It returns None if no shard knows `incarnation`.

        Args:
            incarnation: identifies the start of the node's process in which the attempt ran.
            record_id: identifies the attempt. A call that is suspected of crashing nodes saves a record with this id
                before it runs.

        Raises:
            OrbitError: a shard does not answer.
        """
        if (own := self.probation.verdict(incarnation, record_id)) is not None:
            return own
        verdicts = await self.node._ask_shards("verdict", incarnation, record_id)
        known: bool | None = next((verdict for verdict in verdicts if verdict is not None), None)
        if known is None and len(verdicts) < self.node.shards - 1:
            raise ClusterError("a shard does not answer yet", retryable=True)
        return known
