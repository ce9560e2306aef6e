"""Keeps active actors from serving a state that an operator has replaced.

The operator's claim already makes their commits fail, but an activation that only reads would never notice. So each
node gets two calls:

1. `Hold`, before the change. The node deactivates the actors after their running calls, and delays further calls,
   whose claims would make the change fail again and again.
2. `Release`, after the change. The node ends the activations that are left. If this call never comes, because the
   changing node has died, the node does the same after a timeout.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.store.journal import Journal
from orbit_lite.errors import ClusterError, Executed, OrbitError
from orbit_lite.model import NodeId, NodeStatus
from orbit_lite.model.actor_text import actor_from_text
from orbit_lite.node.admin.node import Node
from orbit_proto.orbit import lite

#: The longest hold, in seconds. A call to another node is retried for as long, unless that node's lease ends first.
LONGEST_HOLD: Final = 15.0
#: Seconds in which a running call can end before the change.
_GRACE: Final = 2.0
#: Seconds for one answer, and between two attempts.
_PATIENCE, _PAUSE = 5.0, 0.2


class Fences:
    """Sends and serves the calls `Hold` and `Release`, which pause actors on all nodes while an operator edits them.

    Call `close` at the end.
    """

    def __init__(self, node: Node, journal: Journal) -> None:
        self._node = node
        self._journal = journal
        self._holds: dict[str, asyncio.Task[None]] = {}
        self._tasks = Tasks()
        self.close = self._tasks.cancel

    @asynccontextmanager
    async def around(self, actors: Sequence[str]) -> AsyncIterator[list[int]]:
        """Pause these actors on all nodes for the duration of an `async with` block, in which the caller edits them.

        Yields:
            A list for the caller to fill, with one item for each actor. Taking an actor over for an edit gives it a new
                epoch (activation number), which the caller stores in this list. After the block, each node deactivates
                the actors that it still has in memory with an older epoch.

        Raises:
            ClusterError: a node that may run actors has not confirmed the pause. The block has not run.
        """
        request = lite.HoldRequest(uuid.uuid4().hex, list(actors), [0] * len(actors))
        _, problem = await gather(self.hold(request), self._tell_others(request, is_release=False))
        if problem:
            await gather(self.release(request), self._tell_others(request, is_release=True, patience=0))
            raise ClusterError(f"nothing has changed: {problem}", executed=Executed.NO)
        try:
            yield request.epochs
        finally:
            await gather(self.release(request), self._tell_others(request, is_release=True))

    async def hold(self, request: lite.HoldRequest) -> None:
        """Deactivate the request's actors on this node, and delay their activation until `release` or a timeout."""
        if request.id not in self._holds:
            ended = asyncio.Event()
            self._journal._held.update(dict.fromkeys(request.actors, ended))

            def let_go(_: object) -> None:
                del self._holds[request.id]
                for actor in request.actors:
                    if self._journal._held.get(actor) is ended:
                        del self._journal._held[actor]
                ended.set()

            task = self._holds[request.id] = self._tasks.spawn(self._expire(request), "hold actors for an operator")
            task.add_done_callback(let_go)
        await self._node.actors._step_aside([*map(actor_from_text, request.actors)], _GRACE)

    async def _expire(self, request: lite.HoldRequest) -> None:
        await asyncio.sleep(LONGEST_HOLD)
        await self._node.actors._supersede([(actor_from_text(actor), None) for actor in request.actors])

    async def release(self, request: lite.HoldRequest) -> None:
        """Let the actors that `hold` has paused on this node be activated again.

        An operator's edit gives each actor a new epoch (activation number), and the request lists these epochs. If an
        actor is still in this node's memory with an older epoch, its state may be outdated. So it is deactivated first.
        """
        claimed = zip(request.actors, request.epochs, strict=False)
        await self._node.actors._supersede([(actor_from_text(actor), epoch) for actor, epoch in claimed if epoch])
        if (task := self._holds.get(request.id)) is not None:
            task.cancel()

    async def _tell_others(self, request: lite.HoldRequest, *, is_release: bool, patience: float = LONGEST_HOLD) -> str:
        """Ask all other nodes that may run actors to pause the request's actors, or with `is_release` to end the pause.

        Failed calls are retried for `patience` seconds. Return an error message about a node that has not accepted the
        request, or "" if all nodes have accepted it.
        """
        now = asyncio.get_running_loop().time
        deadline, told, problems = now() + patience, set[NodeId](), list[str]()

        async def tell(node_id: NodeId, url: str) -> None:
            try:
                stub = lite.DataStub(self._node.pool.channel(url, retry=False))
                await (stub.release if is_release else stub.hold)(request, timeout=_PATIENCE)
                told.add(node_id)
            except OrbitError as error:
                problems.append(f"{node_id} may run these actors, and does not answer ({error.message}): try again")

        while True:
            problems.clear()
            with suppress(OrbitError):  # then the commit fails, too
                await self._node.directory.refresh(actor_from_text(request.actors[0]))
            others = [view.node for view in self._node.directory.members() if not view.is_self]
            running = [node for node in others if node.status is not NodeStatus.STOPPED and node.id not in told]
            await gather(*(tell(node.id, node.url) for node in running))
            if not problems or now() >= deadline:
                return min(problems, default="")
            await asyncio.sleep(_PAUSE)
