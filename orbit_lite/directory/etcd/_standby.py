"""Renews the lease of a cluster's only member while its event loop stands still, as at a `breakpoint()`.

A thread does what `Session` would: it keeps the lease in etcd alive, and reads the node's key. So it is as safe. It
stops once another node registers, since that one can take the actors over.
"""

from __future__ import annotations

import asyncio
import math
import threading
from contextlib import suppress
from time import monotonic

from orbit_lite.directory.etcd.keys import MEMBERS
from orbit_lite.directory.etcd.session import PATIENCE, Session
from orbit_lite.errors import OrbitError
from orbit_lite.etcd import Etcd, EtcdConfig
from orbit_lite.etcd.methods import RENEW
from orbit_proto.etcdserverpb import LeaseRequest

#: Share of the lease between two looks.
_LOOK = 1 / 12


async def stand_by(session: Session, config: EtcdConfig, prefix: str) -> None:
    """Keep the thread until cancelled. prefix: that of the cluster's keys."""
    lease, patience, stop = session.lease, session.lease_duration * PATIENCE, threading.Event()
    offset = asyncio.get_running_loop().time() - monotonic()
    renewed = 0, -math.inf  # a life, and until when it may run actors

    def now() -> float:
        return monotonic() + offset

    def assured() -> float:
        life, end = renewed
        return max(0.0, end - now()) if life == session.holdings.life else 0.0

    def has_lease() -> bool:
        return now() < lease.ends or assured() > 0

    async def renew(life: int, revision: int, seen: int) -> None:
        nonlocal renewed
        async with Etcd(config, timeout=patience) as etcd:
            await etcd._failover.call(RENEW, LeaseRequest(life), None)
            asked, members = now(), await etcd.get_prefix(prefix + MEMBERS, limit=2)
            is_alone = [(key.lease, key.mod_revision) for key in members.values()] == [(life, revision)]
            if is_alone and members.revision >= seen and has_lease():
                renewed = life, asked + lease._length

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
