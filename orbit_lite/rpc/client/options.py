"""The keyword arguments of the four clients. Each is declared and described only here.

All four take the `ClientOptions`. `Channel` adds `ChannelOptions`. `ConnectionPool` adds `PoolOptions`, to which
`BalancedChannel` adds `BalancerOptions`, and `BlockingChannel` in turn `BlockingOptions`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, cast

from orbit_lite._base.kinds import check_kind, checked_items
from orbit_lite.config import suggestion
from orbit_lite.rpc.endpoint import host_of_authority
from orbit_lite.rpc.interceptors import Interceptor
from orbit_lite.rpc.rpc_config import BreakerConfig, PoolConfig, RetryConfig, TransportConfig, check_compression
from orbit_lite.rpc.tls import TlsLike
from orbit_lite.rpc.tracing import CallTracing
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata

if TYPE_CHECKING:
    import asyncio

    from grpclib.config import Configuration
    from grpclib.encoding.base import CodecBase, StatusDetailsCodecBase


class ClientOptions(TypedDict, total=False):
    """The options of every client."""

    ssl: TlsLike | bool | None
    """An `ssl.SSLContext`, or True to trust the system's certificate authorities. It turns TLS on for every address
    except the URLs `http://` and `unix:`. The client sets a context to negotiate HTTP/2. `PemCredentials` and
    `ClusterCredentials` turn TLS on for all addresses."""
    server_hostname: str | None
    """The name that each server's certificate must have. It needs `ssl`. By default that is the host of `authority`."""
    authority: str | None
    """The `HOST` or `HOST:PORT` that each request names, for a proxy that routes by name. By default that is the
    server's address."""
    metadata: MetadataLike | Metadata | None
    """Is sent with every call. A call's own `authorization` replaces the client's. Another value for any other name
    raises MetadataError, except for W3C's trace headers."""
    compression: str | None
    """With "gzip" or "zstd", requests are compressed, which Orbit-RS does not accept."""
    wait_for_ready: bool
    """If True, calls wait for an unreachable server until their deadline, instead of failing."""
    interceptors: Sequence[Interceptor]
    """Run around every call. The first is the outermost."""
    tracing: CallTracing | None
    """Makes a span for each call."""
    proxy: str | bool | None
    """An HTTP proxy, as `http://[USER:PASSWORD@]HOST:PORT`. None uses the variable `grpc_proxy`. True also uses
    `https_proxy` and `http_proxy`. False uses no proxy. Hosts in `no_grpc_proxy`, or else in `no_proxy`, are called
    directly."""


class ChannelOptions(ClientOptions, total=False):
    """The options of a `Channel`."""

    config: TransportConfig | Configuration | None
    """The timeouts and the size limits, as a `TransportConfig` or as grpclib's `Configuration`."""
    redial_initial: float
    """Seconds after a failed connection attempt until the next, by default 1. The delay grows to two minutes, and calls
    fail at once meanwhile. If the server accepts connections but closes them at once, calls wait up to
    `connect_timeout`."""
    codec: CodecBase | None
    """As in grpclib."""
    status_details_codec: StatusDetailsCodecBase | None
    """As in grpclib."""
    loop: asyncio.AbstractEventLoop | None
    """Has no effect, because a channel uses the event loop of its calls."""


class PoolOptions(ClientOptions, total=False):
    """The options of every client that retries."""

    retry: RetryConfig | None
    """Which calls are retried or hedged, and the budget for retries."""
    breaker: BreakerConfig | None
    """When a failing or overloaded server gets no calls, or fewer."""
    zone: str | None
    """The caller's zone. Balanced calls then prefer servers on this host, and next servers in this zone."""


class BalancerOptions(PoolOptions, total=False):
    """The options of every client that balances."""

    config: TransportConfig | None
    """The timeouts, the size limits, and the numbers of connections and retries."""
    policy: str | None
    """One of least_request, round_robin, pick_first and weighted. None takes the service config's or the pool's policy.
    If you choose a policy, a single host name stands for all of its addresses."""
    service_config: str | Mapping[str, Any] | None
    """gRPC's service config, as JSON text or as a dict. None takes the pool's."""


class BlockingOptions(BalancerOptions, total=False):
    """The options of a `BlockingChannel`."""

    pool: PoolConfig | None
    """When connections are opened and closed."""


Options = TypeVar("Options", bound=ClientOptions)


def checked(client: object, options: Options, kind: type[Options]) -> Options:
    """Return a client's options in a form that can be used many times, and that the program cannot change.

    Raises TypeError for a name that `kind` lacks, and TypeError or ValueError for a wrong value of `ClientOptions`.
    `Credentials` checks `ssl` and `proxy`.
    """
    for name in options:
        if name not in kind.__annotations__:
            hint = suggestion(name, kind.__annotations__)
            raise TypeError(f"{type(client).__name__}() got an unexpected keyword argument {name!r}{hint}")
    return cast(Options, {**options, **_checked_values(options)})


def _checked_values(options: ClientOptions) -> ClientOptions:
    if options.get("server_hostname") is not None and not options.get("ssl"):
        raise ValueError("server_hostname: only a client with `ssl` verifies a name")
    if (authority := options.get("authority")) is not None:
        host_of_authority(authority)
    if (tracing := options.get("tracing")) is not None:
        check_kind("tracing", tracing, CallTracing, "wants")
    check_compression(options.get("compression"))
    interceptors = checked_items("interceptors", options.get("interceptors", ()), "a function", "__call__")
    return {"interceptors": interceptors, "metadata": as_metadata(options.get("metadata"))}


def only(kind: type[Options], options: Mapping[str, object]) -> Options:
    """Return those of the options that `kind` declares."""
    return cast(Options, {name: value for name, value in options.items() if name in kind.__annotations__})


def verified_name(options: ClientOptions) -> str | None:
    """Return the name that a server's certificate must have, or None for the name in the server's address."""
    authority = options.get("authority")
    return options.get("server_hostname") or (None if authority is None else host_of_authority(authority))
