"""Polls all members while an admin page or `orbit-lite top` is open. All viewers share one poll."""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from orbit_lite._base.background import create_task
from orbit_lite.errors import ClusterError, NetworkError, OrbitError, TimeoutError
from orbit_lite.model import Directory, NodeId, NodeView
from orbit_lite.node.admin.status.activity import ActivityClient, NodeActivity
from orbit_lite.node.admin.status.chronicle import Event, short_name
from orbit_lite.node.admin.status.overview import ClusterState, WatchedMember, overview
from orbit_lite.node.admin.status.seconds import KEPT_SECONDS
from orbit_lite.rpc import ConnectionPool

#: Offset into each second, by which all nodes have counted the previous second.
_LATER = 0.2
#: Members that are asked a second, on average. A larger cluster is polled less often than each second.
_RATE = 50
#: A poll's timeout: this many seconds for each second between two polls, and the upper limit.
_PATIENCE, _LONGEST = 0.7, 3.0
#: The watch stops after this many seconds without a viewer.
_IDLE_LOOKS = 5
#: This many seconds after the last poll, the directory itself knows who is down: its leases are shorter.
_MEMORY = 30.0


class ClusterWatch:
    """Polls all members for their activity while anybody watches, and provides the cluster's state as JSON.

    Args:
        activity: returns this node's own activity since a Unix time.
        state: takes the time and the polled members, and returns the cluster's state with this node's own data added.
    """

    def __init__(
        self,
        directory: Directory,
        pool: ConnectionPool,
        activity: Callable[[int], NodeActivity],
        state: Callable[[float, Sequence[WatchedMember]], Awaitable[ClusterState]],
    ) -> None:
        self._directory = directory
        self._pool = pool
        self._activity = activity
        self._state = state
        self._members: dict[NodeId, WatchedMember] = {}
        #: The members that have left the directory, and may come back.
        self._absent: dict[NodeId, WatchedMember] = {}
        #: The last answer of each member before its restart.
        self._restarted: list[WatchedMember] = []
        self._number = 0
        self._looked = 0.0  # by the monotonic clock
        self._latest = ""
        self._latest_redacted = ""
        self._seen = asyncio.Event()
        self._is_awaited = False
        self._is_closed = False
        self._task: asyncio.Task[None] | None = None

    @property
    def silent(self) -> frozenset[NodeId]:
        """The members that did not answer the last poll. The set is empty if that poll is too old to count."""
        if time.monotonic() - self._looked > _MEMORY:
            return frozenset()
        return frozenset(node_id for node_id, member in self._members.items() if member.is_silent)

    async def look(self, after: int = 0, *, is_redacted: bool = False) -> tuple[int, str]:
        """Return a JSON snapshot of the cluster and its sequence number. Wait for one newer than `after`.

        With `is_redacted`, it has no keys and no texts of errors. Raises ClusterError when the node stops.
        """
        while True:
            if self._is_closed:
                raise ClusterError("the node stops")
            if self._task is not None and self._task.done():
                ended, self._task = self._task, None
                ended.result()  # raises the error that ended it
            if self._task is None:
                self._latest = ""
                self._task = create_task(self._look_on(), name="watch cluster")
            if self._latest and self._number > after:
                return self._number, self._latest_redacted if is_redacted else self._latest
            self._is_awaited = True
            await self._seen.wait()

    async def _look_on(self) -> None:
        idle = due = 0
        try:
            while idle < _IDLE_LOOKS:
                idle = 0 if self._is_awaited else idle + 1
                self._is_awaited = False
                due = (due or await self._look_once()) - 1
                self._number += 1  # also between polls: viewers take silence for a failure
                self._tell()
                await asyncio.sleep(1.0 - (time.time() - _LATER) % 1.0)
        finally:
            self._tell()

    def _tell(self) -> None:
        """Wake all viewers that wait for the next poll."""
        seen, self._seen = self._seen, asyncio.Event()
        seen.set()

    async def _look_once(self) -> int:
        """Poll all members. Return the seconds until the next poll."""
        views = self._directory.members()
        self._note_members(views)
        members, interval = list(self._members.values()), math.ceil(len(views) / _RATE) or 1
        began = time.time()  # not all answers cover a later second
        await asyncio.gather(*(self._ask(member, min(_PATIENCE * interval, _LONGEST)) for member in members))
        state = replace(await self._state(began, members), former=[*self._absent.values(), *self._restarted])
        self._latest = json.dumps(overview(state), separators=(",", ":"))
        self._latest_redacted = json.dumps(overview(state, is_redacted=True), separators=(",", ":"))
        self._looked = time.monotonic()
        return interval

    def _note_members(self, views: Sequence[NodeView]) -> None:
        """Follow the directory. Remember a former member for as long as the charts show its calls."""
        known, oldest = self._absent | self._members, time.time() - KEPT_SECONDS
        self._members = {view.node.id: known.pop(view.node.id, WatchedMember(view)) for view in views}
        for view in views:
            self._members[view.node.id].view = view
        self._absent = {node_id: member for node_id, member in known.items() if member.heard > oldest}
        self._restarted = [member for member in self._restarted if member.heard > oldest]

    async def _ask(self, member: WatchedMember, timeout: float) -> None:
        """Fetch a member's activity since the last poll, such as its calls in each second, and store it in `member`.

        The member's clock may differ from this node's, so the times of those seconds are shifted to this node's clock.
        """
        unheard = time.time() - member.heard
        try:
            if member.view.is_self:
                activity = self._activity(member.last)
            else:
                channel = self._pool.channel(member.view.node.url, retry=False)
                activity = await ActivityClient(channel).activity(member.last, timeout=timeout)
        except OrbitError as error:
            member.missed += 1
            is_late = isinstance(error, TimeoutError) and member.missed > 1  # one late answer means nothing
            member.is_silent = is_late or isinstance(error, NetworkError)  # others at least say what is wrong
            return
        now = time.time()
        skew = round(activity.now - now)
        for second in activity.seconds:
            member.seconds[second.at - skew] = second
            member.last = second.at
        member.last = min(member.last, int(activity.now))  # its clock may have been set back
        for at, text in activity.errors:
            event = Event(at, f"{short_name(member.view.node.id)}: {text}", "bad")
            if event not in member.errors:  # an answer may repeat the errors of its last second
                member.errors.append(event)
        for at in [at for at in member.seconds if at < now - KEPT_SECONDS - 2]:
            del member.seconds[at]
        if member.activity is not None and activity.uptime < unheard:  # it has started since its last answer
            self._restarted.append(WatchedMember(member.view, activity=member.activity, heard=member.heard))
        member.activity, member.heard, member.is_silent, member.missed = activity, now, False, 0

    async def close(self) -> None:
        """Stop polling. Calls that wait in `look` raise ClusterError."""
        self._is_closed = True
        self._tell()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
