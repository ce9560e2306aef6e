"""Lets a cluster upgrade from the first release, f0ac31c, which knows none of the later formats.

That release mistakes a store whose name has an incarnation for a lost store, refuses commands with `since`, and reads
only snapshots that have one piece for each state machine. So if that release has written a node's store, the node uses
none of these formats until every member has said that it runs a later release. Until then the node can also be rolled
back to the first release.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, runtime_checkable

from orbit_lite._runtime.outcomes import gather
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft.core.node import RaftCore
from orbit_lite.raft.ports import AskingTransport, LogStore, RaftTransport

_log = logging.getLogger("orbit_lite.raft")

#: Seconds between two rounds of questions.
_PAUSE = 1.0


@runtime_checkable
class _InheritedStore(Protocol):
    """A log store that knows whether its cluster may still have members that run this library's first release.

    While it may, the node must use only that release's formats.
    """

    @property
    def _is_of_first_release(self) -> bool: ...

    def _leave_first_release(self) -> None: ...


def is_shared_with_first_release(store: LogStore) -> bool:
    """Return whether the cluster of this log store may still have members that run this library's first release.

    If so, the node must use only the formats that the first release can read.
    """
    return getattr(store, "_is_of_first_release", False)  # on the path of each proposal, where `isinstance` is slow


async def await_upgrade(
    core: RaftCore,
    store: LogStore,
    transport: RaftTransport,
    in_thread: Callable[[Callable[[], Any]], Awaitable[Any]],
) -> None:
    """Wait until no member runs the first release (f0ac31c) any more, and record that in the log store.

    If the transport cannot ask the members, return at once. The node then keeps using the first release's formats.
    """
    if not isinstance(store, _InheritedStore) or not isinstance(transport, AskingTransport):
        return
    awaited: list[NodeId] = []
    while True:
        others = [member.node_id for member in core.configuration.members if member.node_id != core.node_id]
        answers = await gather(*(_is_upgraded(transport, node_id) for node_id in others))
        before, awaited = awaited, [node_id for node_id, is_new in zip(others, answers, strict=True) if not is_new]
        if core.configuration.members and not awaited:
            break
        if awaited != before:
            names = ", ".join(map(str, awaited))
            _log.info("node %s keeps to the formats of release f0ac31c until %s run a later one", core.node_id, names)
        await asyncio.sleep(_PAUSE)
    await in_thread(store._leave_first_release)
    _log.info("all members are upgraded: node %s cannot go back to release f0ac31c any more", core.node_id)


async def _is_upgraded(transport: AskingTransport, node_id: NodeId) -> bool:
    try:
        return (await transport.ask_who(node_id)).position is not None  # the first release sends no position
    except OrbitError:
        return False
