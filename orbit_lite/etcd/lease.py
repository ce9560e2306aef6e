"""Leases: keys that expire unless their owner lives.

The client counts a lease's time from the moment it *sent* the last confirmed renewal. etcd counts from a later moment,
so the owner gives a lease up before etcd does, whatever the network delays.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import Context

from orbit_lite._base.background import create_task
from orbit_lite.config import Duration, limit_of
from orbit_lite.errors import Executed, LeaseExpired, OrbitError
from orbit_lite.etcd.failover import BACKOFF, Failover
from orbit_lite.etcd.methods import GRANT, RENEW, REVOKE, Method
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.context import deadline_scope
from orbit_proto import etcdserverpb as pb

log = logging.getLogger("orbit_lite.etcd")


class Lease:
    """A lease of etcd, from `Etcd.lease` or `Etcd.grant`. Pass it to `put`, and the key expires with the lease.

    Attributes:
        id: etcd's number for the lease.
        ttl: seconds that the lease lasts after each renewal. etcd may grant more than was asked for.
        expires_at: the event loop's time until which the lease certainly lasts, unless it is revoked.
    """

    def __init__(self, failover: Failover, granted: pb.LeaseResponse, sent: float) -> None:
        self._failover = failover
        self.id = granted.id
        self.ttl = granted.ttl
        self.expires_at = sent + granted.ttl

    @property
    def remaining(self) -> float:
        """Seconds until `expires_at`, or 0."""
        return max(0.0, self.expires_at - asyncio.get_running_loop().time())

    async def renew(self, *, timeout: Duration | None = None) -> None:
        """Renew the lease once. Raises LeaseExpired if etcd no longer has it."""
        renewed, sent = await _timed(self._failover, RENEW, pb.LeaseRequest(self.id), timeout)
        if renewed.ttl <= 0:
            self.expires_at = -math.inf
            raise self._ended()
        if self.expires_at > -math.inf:  # not revoked meanwhile
            self.expires_at = max(self.expires_at, sent + renewed.ttl)

    async def keep_alive(self) -> None:
        """Renew the lease after each third of its time, until cancelled.

        Raises LeaseExpired when etcd no longer has it, or when `expires_at` passes without a renewal.
        """
        failure = None
        while True:
            await asyncio.sleep(max(self.remaining - self.ttl * 2 / 3, min(self.remaining, BACKOFF.first)))
            if self.expires_at == -math.inf:
                raise self._ended()
            if not self.remaining:
                problem = f"lease {self.id:x} was not renewed within {self.ttl} s"
                raise LeaseExpired(f"{problem}: {failure}" if failure else problem, retryable=False) from failure
            try:
                await self.renew(timeout=min(self.remaining, self._failover.timeout))
                failure = None
            except OrbitError as error:
                if not error.retryable:
                    raise
                failure = failure or error

    async def revoke(self, *, timeout: Duration | None = None) -> None:
        """End the lease now, which deletes its keys. Does nothing if it has ended."""
        timeout = limit_of(timeout)
        self.expires_at = -math.inf
        with suppress(LeaseExpired):
            await self._failover.call(REVOKE, pb.LeaseRequest(self.id), timeout)

    def _ended(self) -> LeaseExpired:
        return LeaseExpired(f"lease {self.id:x} has expired in etcd, or was revoked", retryable=False)

    def __int__(self) -> int:
        return self.id

    def __repr__(self) -> str:
        return f"<Lease {self.id:x} of {self.ttl} s>"


async def grant(failover: Failover, ttl: float, timeout: Duration | None) -> Lease:
    """Ask etcd for a new lease that lasts `ttl` seconds, rounded up, and return it."""
    if not 0 < ttl < math.inf:
        raise ValueError(f"ttl={ttl!r}: must be a positive number of seconds")
    return Lease(failover, *await _timed(failover, GRANT, pb.LeaseGrantRequest(math.ceil(ttl)), timeout))


@asynccontextmanager
async def hold(failover: Failover, ttl: float) -> AsyncIterator[Lease]:
    """Keep a new lease alive during a block, and interrupt the block if it is lost. See `Etcd.lease`."""
    lease = await grant(failover, ttl, None)
    interruption = asyncio.timeout(None)

    async def keep() -> OrbitError | None:
        try:
            await lease.keep_alive()
        except OrbitError as error:
            interruption.reschedule(-math.inf)
            error.executed = Executed.MAYBE  # a part of the block has run
            return error
        return None

    keeper = create_task(keep(), name=f"keep {lease} alive", context=Context())
    try:
        async with interruption:
            yield lease
        if keeper.done() and (loss := keeper.result()) is not None:  # the block has missed or ignored its cancellation
            raise loss
        if lease.expires_at > -math.inf and not lease.remaining:  # the block has kept the event loop from running
            raise LeaseExpired(f"lease {lease.id:x} ran out during the block", executed=Executed.MAYBE, retryable=False)
    except TimeoutError:
        if interruption.expired() and (loss := keeper.result()) is not None:
            raise loss from loss.__cause__
        raise
    finally:
        keeper.cancel()
        await asyncio.wait([keeper])
        try:
            if lease.remaining:
                with deadline_scope(None, inherit=False):  # the caller's deadline may be what has ended the block
                    await lease.revoke(timeout=min(lease.remaining, failover.timeout))
        except OrbitError as error:
            log.warning("%r was not revoked, and will expire instead: %s", lease, error)


async def _timed(
    failover: Failover, method: Method[pb.LeaseResponse], request: object, timeout: Duration | None
) -> tuple[pb.LeaseResponse, float]:
    """Call a lease method of etcd. Return the response, and the loop time at which the successful attempt was sent."""

    async def attempt(channel: PooledChannel, limit: float) -> tuple[pb.LeaseResponse, float]:
        sent, metadata = asyncio.get_running_loop().time(), failover.login.metadata
        return await channel.unary_unary(method.path, request, method.response, timeout=limit, metadata=metadata), sent

    return await failover.run(attempt, timeout, is_idempotent=method.is_idempotent)
