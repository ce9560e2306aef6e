"""A client's sessions: one for each event loop that uses it, in each process.

Connections, tasks and timers belong to one loop, and call ids to one process. So a session has all of those, and
sessions share only settings and credentials. A session begins with its loop's first call, and ends with the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from threading import get_ident
from weakref import WeakValueDictionary

from orbit_lite._base.background import Tasks, in_forked_child, spawn
from orbit_lite._base.runtime.internals import THREAD_ID
from orbit_lite._base.runtime.loop_hooks import before_close, reset_after_fork
from orbit_lite.actors.call_ids import call_ids
from orbit_lite.actors.subscriptions.relays import Relays
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.errors import ConnectError
from orbit_lite.node.client.nodes import Nodes
from orbit_lite.node.client.transactions import Coordinators
from orbit_lite.node.services.actors.probes import Probes

#: Seconds between two rounds of a session's upkeep.
_UPKEEP = 60.0
#: Seconds that `close` waits for the loops of other threads, which may be blocked. They close when they continue.
_OTHER_LOOPS = 2.0


class Session:
    """The connections, tasks and call ids that a client has in one event loop.

    Args:
        on_upkeep: called once by the constructor, and from then on every minute.
    """

    def __init__(self, nodes: Nodes, probes: Probes, on_upkeep: Callable[[], None]) -> None:
        self.loop = asyncio.get_running_loop()
        self.nodes = nodes
        self.relays = Relays()
        self.ids = call_ids()
        self._coordinators: Coordinators | None = None
        self._probes = probes
        self._on_upkeep = on_upkeep
        self._tasks = Tasks()
        self._closing: asyncio.Task[None] | None = None
        self._unhook = before_close(self.loop, self.close)
        # A timer, since a program that waits for all its tasks would wait for a task forever.
        self._timer = self.loop.call_later(_UPKEEP, self._keep_up, context=Context())
        on_upkeep()

    @property
    def coordinators(self) -> Coordinators:
        """The nodes that coordinate this session's transactions."""
        if self._coordinators is None:
            self._coordinators = Coordinators(self.nodes.pool)
        return self._coordinators

    def _keep_up(self) -> None:
        self._timer = self.loop.call_later(_UPKEEP, self._keep_up)
        self._tasks.spawn(self.nodes.pool.cleanup_idle_connections(), "pool clean-up")
        self._on_upkeep()

    def begin_closing(self) -> asyncio.Task[None]:
        """Start closing the session unless that has begun, and return the task. Call this in the session's loop."""
        if self._closing is None or self._closing.cancelled():  # `asyncio.run` cancels all tasks at its end
            self._closing = spawn(self._close(), "close client")
        return self._closing

    async def close(self) -> None:
        """Close the session, even if the caller is cancelled."""
        await asyncio.wait([self.begin_closing()])

    async def _close(self) -> None:
        self._timer.cancel()
        await self._tasks.cancel()
        await self._probes.close()
        if self._coordinators is not None:
            await self._coordinators.close()
        await self.nodes.close()
        await self.nodes.pool.close()
        self._unhook()


class Sessions:
    """The sessions of one client. A *session* has the client's connections and tasks in one event loop.

    This class uses no lock, because a forked child could inherit the lock in its locked state. Instead, each thread
    changes only the entry of its own loop.

    Args:
        begin: returns a new session for the running loop.
        name: what error messages call the nodes to which the client connects.
    """

    def __init__(self, begin: Callable[[], Session], name: str) -> None:
        self._begin = begin
        self._name = name
        #: By the id of the loop. A loop owns its sessions, so a loop that the program drops takes them along.
        self._of_loop: WeakValueDictionary[int, Session] = WeakValueDictionary()
        self._last: Session | None = None
        self._is_closed = False
        reset_after_fork[self] = Sessions._leave_to_parent

    def current(self) -> Session:
        """Return the session of the running loop. Raises ConnectError after `close`."""
        session = self._last
        if session is not None and getattr(session.loop, THREAD_ID, None) == get_ident():
            return session
        loop = asyncio.get_running_loop()
        if session is None or session.loop is not loop:
            session = self._of_loop.get(id(loop))
            if session is None and not self._is_closed:
                session = self._of_loop[id(loop)] = self._begin()
            self._last = session
        if session is None or self._is_closed:  # checked last, since another thread may close meanwhile
            self._last = None
            if session is not None:
                session.begin_closing()
            raise ConnectError("the client is closed", peer=self._name, retryable=False)
        return session

    async def close(self) -> None:
        """Close the client's sessions in all event loops.

        If a loop is not running now, its session is closed later: when that loop runs again, or when it is closed.
        """
        self._is_closed, self._last = True, None
        here = asyncio.get_running_loop()
        others: list[asyncio.Future[None]] = []
        for session in self._sessions():
            if session.loop is not here:
                closed = here.create_future()
                with suppress(RuntimeError):  # that loop is closed, and so is its session
                    session.loop.call_soon_threadsafe(_close_for, session, closed)
                    if session.loop.is_running():
                        others.append(closed)
        if (own := self._of_loop.get(id(here))) is not None:
            await own.close()
        if others:
            await asyncio.wait(others, timeout=_OTHER_LOOPS)

    def _sessions(self) -> list[Session]:
        return [session for known in self._of_loop.valuerefs() if (session := known()) is not None]

    def _leave_to_parent(self) -> None:
        """In a forked child, forget the parent's sessions without closing them: the parent still uses them."""
        _inherited.extend(self._sessions())
        self._of_loop, self._last = WeakValueDictionary(), None


def _close_for(session: Session, closed: asyncio.Future[None]) -> None:
    """Start closing a session on behalf of another event loop. Call this in the session's own loop.

    `closed` is a future of that other loop. It is completed when the session has closed.
    """

    def tell(_: object) -> None:
        with suppress(RuntimeError):  # the other loop did not wait
            closed.get_loop().call_soon_threadsafe(closed.set_result, None)

    session.begin_closing().add_done_callback(tell)


#: The sessions of parent processes. If they were collected, their tasks would run their `finally` blocks here.
_inherited: list[Session] = []
in_forked_child(lambda: current_scope.set(None))  # a child is outside of its parent's transaction
