"""Renews the lease of a cluster's only member while its event loop stands still, as at a `breakpoint()`.

A thread does what `Session` would: it renews the lease in the store, and reads the node's key. So it is as safe. It
stops once another node registers, since that one can take the actors over.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from time import monotonic

from orbit_lite.directory.etcd.keys import MEMBERS
from orbit_lite.directory.etcd.ports import Store
from orbit_lite.directory.etcd.session import PATIENCE, Session
from orbit_lite.errors import OrbitError

#: Share of the lease between two checks whether the event loop has missed its renewal.
_LOOK = 1 / 12


async def stand_by(session: Session, connect: Callable[[], AbstractAsyncContextManager[Store]]) -> None:
    """Run a thread that renews the node's lease while the event loop is blocked, until this coroutine is cancelled.

    Args:
        connect: opens another connection to the store, in the thread's own event loop.
    """
    lease, patience, stop = session.lease, session.lease_duration * PATIENCE, threading.Event()
    offset = asyncio.get_running_loop().time() - monotonic()
    renewed = 0, -math.inf  # a registration's id, and until when it may run actors

    def now() -> float:
        return monotonic() + offset

    def assured() -> float:
        registration, end = renewed
        return max(0.0, end - now()) if registration == session.holdings.life else 0.0

    def has_lease() -> bool:
        return now() < lease.ends or assured() > 0

    async def renew(registration: int, revision: int, seen: int) -> None:
        nonlocal renewed
        async with connect() as store, aclosing(store.follow()) as changes:
            await store.renew(registration)
            asked = now()
            entries, listed_revision = await anext(changes)
            members = [(entry.lease, entry.revision) for entry in entries if entry.key.startswith(MEMBERS)]
            if members == [(registration, revision)] and listed_revision >= seen and has_lease():
                renewed = registration, asked + lease._length

    def watch() -> None:
        while not stop.wait(session.lease_duration * _LOOK):
            if len(session.view.live) == 1 and has_lease() and now() - (session.renewed_at or 0) > patience:
                with suppress(OrbitError):  # the session reports a lease that ends
                    asyncio.run(renew(session.holdings.life, session._revision, session.view.revision))

    lease.assured = assured
    (thread := threading.Thread(target=watch, name="orbit-lease", daemon=True)).start()
    try:
        await asyncio.Future()
    finally:
        stop.set()
        await asyncio.to_thread(thread.join)
