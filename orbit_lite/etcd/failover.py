"""Send each call to a member of etcd that works.

All calls go to one member until it fails, then to the next. Each client begins at a random one, which spreads many
clients. A call is retried until its deadline if it certainly had no effect, or if a second execution does no harm.

A name may stand for several members. Once every endpoint has failed, each address of such a name takes its turn.

The pool's own retries and its balancer are of no use here. Only the text of an error says whether a write ran (see
`errors`), a retry may need a new login, and no ejection of a member may delay the renewal of leases.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from math import inf
from time import monotonic
from typing import TypeVar

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConnectError, Executed, OrbitError
from orbit_lite.etcd.credentials import Login
from orbit_lite.etcd.errors import translate
from orbit_lite.etcd.etcd_config import EtcdConfig
from orbit_lite.etcd.methods import STATUS, Method
from orbit_lite.rpc.client.balance.resolve import look_up
from orbit_lite.rpc.client.pool import ConnectionPool
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.context import current_deadline
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.rpc_config import BreakerConfig, TransportConfig
from orbit_lite.rpc.tls import TlsLike
from orbit_lite.rpc.wire.errors import Unauthenticated
from orbit_proto import etcdserverpb as pb

log = logging.getLogger("orbit_lite.etcd")

R = TypeVar("R")

#: Delays between rounds over all members.
BACKOFF = Backoff(0.05, 1.0, growth=2.0, low=0.5, high=1.0)
#: Share of a call's time for which one member may keep it waiting, if another member could take it.
ATTEMPT_SHARE = 1 / 3
#: New tokens for one call. The first may already be outdated while an operator changes roles.
LOGINS = 2
#: Most seconds that a call waits for the lookup of the members' names.
_LOOKUP = 1.0


class Failover:
    """Sends calls to the members of one etcd cluster, and switches to the next member after a failure.

    Args:
        timeout: seconds for a call that names no timeout.
    """

    def __init__(self, config: EtcdConfig, ssl: TlsLike | None, timeout: float) -> None:
        self.timeout = timeout
        self.login = Login(config)
        may_be_several = len(config.endpoints) > 1 or config.endpoints[0].has_host_name
        transport = TransportConfig(
            connect_timeout=min(5.0, timeout * _share(may_be_several)),
            keep_alive_interval=10.0,
            keep_alive_timeout=5.0,
        )
        # Without a leader all members fail alike, and no breaker must delay the leases once there is one again.
        self.pool = ConnectionPool(transport, breaker=BreakerConfig(failures=None), ssl=ssl)
        self.channels = [self.pool.channel(endpoint.url, retry=False) for endpoint in config.endpoints]
        self.current = random.choice(self.channels)
        self._members = self.channels
        self._departures = 0  # since the last lookup

    def call(
        self, method: Method[R], request: object, timeout: Duration | None, *, needs_leader: bool = True
    ) -> Awaitable[R]:
        """Send a unary request, with retries on other members, and return the response. Raises OrbitError."""

        def attempt(channel: PooledChannel, limit: float) -> Awaitable[R]:
            metadata = self.login.metadata if needs_leader else self.login.leaderless
            return channel.unary_unary(method.path, request, method.response, timeout=limit, metadata=metadata)

        return self.run(attempt, timeout, is_idempotent=method.is_idempotent, needs_leader=needs_leader)

    async def run(
        self,
        attempt: Callable[[PooledChannel, float], Awaitable[R]],
        timeout: Duration | None,
        *,
        is_idempotent: bool,
        needs_leader: bool = True,
    ) -> R:
        """Call `attempt(channel, seconds)` for one member of etcd after the other, until an attempt succeeds.

        If none succeeds, raise the last error. An error from a member that could be reached is preferred to a later
        failure to connect. The error says that the call did not run (`Executed.NO`) only if that is certain for every
        attempt.
        """
        login, now = self.login, monotonic()
        end = now + (self.timeout if timeout is None else seconds_of(timeout, "timeout"))
        if (outer := current_deadline()) is not None:
            end = min(end, outer.at)
        patience = (end - now) * _share(len(self._members) > 1)
        failures, logins, may_have_run = 0, 0, False
        answer: OrbitError | None = None
        while True:
            if self._departures >= len(self._members):
                await self._look_up(min(_LOOKUP, (end - now) * ATTEMPT_SHARE))
                now = monotonic()
            channel, shown = self.current, login.metadata
            try:
                # A login needs a leader. So a call that needs none uses its token until etcd refuses it.
                if now >= login.renew_at and (needs_leader or login.renew_at == -inf):
                    await login.renew(channel, min(patience, end - now))
                    now, shown = monotonic(), login.metadata
                return await attempt(channel, min(patience, end - now) if is_idempotent else end - now)
            except OrbitError as raw:
                failures += 1
                error = translate(raw).at(attempt=failures)
            if may_have_run:
                error.executed = Executed.MAYBE
            may_have_run = error.executed is not Executed.NO
            if isinstance(error, Unauthenticated) and logins < LOGINS and login.reject(shown):
                logins += 1
            elif error.retryable:
                self.leave(channel, error)
            else:
                raise error
            if answer is None or isinstance(answer, ConnectError) or not isinstance(error, ConnectError):
                answer = error
            rounds, rest = divmod(failures, len(self._members))
            delay = 0.0 if rest else BACKOFF.after(rounds, random.random())
            # An attempt in the last moment would only replace the reason by "deadline exceeded", and NO by MAYBE.
            if (may_have_run and not is_idempotent) or monotonic() + delay + BACKOFF.first >= end:
                raise answer.at(attempt=failures)
            await asyncio.sleep(delay)
            now = monotonic()

    def leave(self, channel: PooledChannel, error: OrbitError) -> None:
        """Switch to the next member of etcd, because a call on `channel` has failed.

        Do nothing if another call has already switched away from that channel.
        """
        if channel is self.current:
            self.current = self._members[(self._members.index(channel) + 1) % len(self._members)]
            self._departures += 1
            log.debug("trying etcd at %s next: %s", self.current.endpoint, error)

    async def _look_up(self, timeout: float) -> None:
        """Resolve the endpoints' host names, and treat each resulting address as a member to try."""
        self._departures = 0
        found = await gather(*(self._addresses(channel.endpoint, timeout) for channel in self.channels))
        urls = [url for addresses in found for url in addresses]
        if self.pool.is_closed:
            return
        known = {channel.endpoint.url: channel for channel in (*self.channels, *self._members)}
        self._members = [known.get(url) or self.pool.channel(url, retry=False) for url in dict.fromkeys(urls)]
        if self.current not in self._members:
            self.current = random.choice(self._members)
        for url, channel in known.items():
            if channel not in self.channels and channel not in self._members:
                self.pool.unpin(url)

    async def _addresses(self, endpoint: Endpoint, timeout: float) -> list[str]:
        """Resolve an endpoint's host name, and return a URL for each of its addresses.

        If the lookup fails, return the endpoint's URLs that are in use already.
        """
        try:
            async with asyncio.timeout(timeout):
                is_direct = self.pool.credentials.proxy_for(endpoint) is None
                found = await look_up(endpoint) if endpoint.has_host_name and is_direct else []
        except OSError as error:  # so is the timeout
            log.debug("cannot look up %s: %r", endpoint, error)
            known = (member.endpoint for member in self._members)
            urls = [one.url for one in known if (one.name, one.port) == (endpoint.host, endpoint.port)]
        else:
            urls = sorted(str(address.url) for address in found)
        return urls or [endpoint.url]

    async def status(self, channel: PooledChannel, timeout: float, *, needs_leader: bool = False) -> pb.StatusResponse:
        """Ask one member for its status, without retries."""
        metadata = self.login.metadata if needs_leader else self.login.leaderless
        return await channel.unary_unary(
            STATUS.path, pb.EmptyRequest(), STATUS.response, timeout=timeout, metadata=metadata
        )


def _share(has_others: bool) -> float:
    return ATTEMPT_SHARE if has_others else 1.0


async def outlast(work: Callable[[], Awaitable[R]], what: str) -> R:
    """Retry `work` for as long as etcd is unavailable. Logs the start and the end of an outage."""
    failures = 0
    while True:
        try:
            result = await work()
        except OrbitError as error:
            if not error.retryable or ((deadline := current_deadline()) is not None and deadline.is_over()):
                raise
            failures += 1
            if failures == 1:
                log.warning("%s waits for etcd: %s", what, error)
            await asyncio.sleep(BACKOFF.after(failures, random.random()))
        else:
            if failures:
                log.info("%s has reached etcd again", what)
            return result
