"""How the client authenticates to etcd: with certificates from files, and with the token of its user."""

from __future__ import annotations

import asyncio
import base64
import json
import logging
import time
from math import inf

from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.system.tls import load_key_file, why_unusable
from orbit_lite.errors import ConfigurationError, Executed, OrbitError
from orbit_lite.etcd.etcd_config import EtcdConfig, read_password
from orbit_lite.etcd.methods import AUTHENTICATE
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.tls import FixedCredentials, client_context
from orbit_lite.rpc.wire.errors import DeadlineExceeded, FailedPrecondition, Internal, InvalidArgument
from orbit_lite.rpc.wire.metadata import Metadata
from orbit_proto import etcdserverpb as pb

log = logging.getLogger("orbit_lite.etcd")

#: Seconds that a token lives by etcd's default.
TOKEN_TTL = 300.0
#: Seconds until a refused password is tried again. Each try costs etcd a bcrypt hash, which many clients multiply.
_REFUSED_FOR = 5.0
#: Makes a member without a leader refuse calls and end streams at once, instead of letting them wait.
_NEEDS_LEADER = ("hasleader", "true")


class CertificateFiles(FixedCredentials):
    """Certificates that are read again for each new connection, so that a renewal needs no restart."""

    def __init__(self, config: EtcdConfig) -> None:
        super().__init__(None)
        self._config = config
        self._current = self._load()

    def for_client(self) -> ssl.SSLContext:
        try:
            self._current = self._load()
        except ConfigurationError as error:  # perhaps only one of two files is renewed yet
            log.warning("keeping the previous certificates: %s", error)
        return self._current

    def _load(self) -> ssl.SSLContext:
        config = self._config
        try:
            context = client_context(config.cacert)
            if config.cert is not None:
                load_key_file(context, config.cert, config.key)
        except OSError as error:
            files = ", ".join(filter(None, (config.cacert, config.cert, config.key)))
            problem = f"cannot load the certificates for etcd from {files}: {why_unusable(error)}"
            raise ConfigurationError(problem) from error
        context.set_alpn_protocols(["h2"])
        return context


class Login:
    """Gets and renews the auth token of one etcd user, which all calls share."""

    def __init__(self, config: EtcdConfig) -> None:
        self._config = config
        self._lock = asyncio.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None  # to which the lock belongs
        self._password = config.password
        self._refusal, self._refused_until = "", -inf
        #: When the next call must `renew` first, in monotonic seconds.
        self.renew_at = -inf if config.user else inf
        self._use()

    def _use(self, *token: tuple[str, str]) -> None:
        #: Metadata for calls, and for those that a member may answer without a leader.
        self.metadata, self.leaderless = Metadata([_NEEDS_LEADER, *token]), Metadata(token)

    def reject(self, metadata: Metadata) -> bool:
        """Note that etcd has refused the auth token in `metadata`. If that is the current token, mark it for renewal.

        Return whether logging in again may help, which is so whenever a user name is configured.
        """
        if self._config.user and metadata is self.metadata:
            self.renew_at = -inf
        return bool(self._config.user)

    async def renew(self, channel: PooledChannel, timeout: float) -> None:
        """Log in to etcd for a new auth token, if it is time to replace the current token.

        Concurrent callers share one login, because etcd takes a long time to check a password.
        """
        if self._loop is not asyncio.get_running_loop():
            self._loop = asyncio.get_running_loop()
            self._lock = asyncio.Lock()
        try:
            async with asyncio.timeout(timeout), self._lock:
                if time.monotonic() >= self.renew_at:
                    token = await self._authenticate(channel, timeout)
                    self._use(*[("token", token)] if token else [])
                    self.renew_at = time.monotonic() + lifetime(token, time.time()) / 2
        except OrbitError as error:
            error.executed = Executed.NO  # the call that needs the token was not sent
            raise
        except TimeoutError:
            problem = f"etcd did not answer the login within {timeout:.1f} s"
            raise DeadlineExceeded(problem, executed=Executed.NO, peer=channel.endpoint.url) from None

    def _reload_password(self) -> None:
        try:
            password = self._config.password_file and read_password(self._config.password_file)
        except ConfigurationError as error:
            log.warning("keeping the previous password: %s", error)
            return
        if password and password != self._password:
            self._password, self._refused_until = password, -inf

    async def _authenticate(self, channel: PooledChannel, timeout: float) -> str:
        self._reload_password()
        if time.monotonic() < self._refused_until:
            raise InvalidArgument(self._refusal, peer=channel.endpoint.url)
        request = pb.AuthenticateRequest(self._config.user, self._password)
        try:
            # With a timeout, the pool reports why it cannot connect, instead of waiting for a dial that comes too late.
            reply = await channel.unary_unary(
                AUTHENTICATE.path, request, AUTHENTICATE.response, timeout=timeout, metadata=[_NEEDS_LEADER]
            )
        except InvalidArgument as error:
            self._refusal, self._refused_until = error.message, time.monotonic() + _REFUSED_FOR
            raise
        except FailedPrecondition as error:
            if "authentication is not enabled" in error.message:
                return ""  # operators give clients their passwords before they enable it
            raise
        if not (reply.token.isascii() and reply.token.isprintable()):
            raise Internal("etcd sent a malformed token")
        return reply.token


def lifetime(token: str, now: float) -> float:
    """Return for how many seconds a new auth token is expected to work. `now` is the current Unix time.

    A JWT states its expiry. For any other token, the result is a guess (`TOKEN_TTL`). If the token expires earlier,
    etcd refuses one call, and the client repeats that call with a new token.
    """
    try:
        _, claims, _ = token.split(".")
        left = float(json.loads(base64.urlsafe_b64decode(claims + "=="))["exp"]) - now
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        return TOKEN_TTL
    return left if left > 0 else TOKEN_TTL  # the clocks differ
