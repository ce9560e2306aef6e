"""Make the asynchronous channel that a `BlockingChannel` runs on its loop.

The arguments choose the class, and that class has all the rules of a call:

    several servers, or a setting of the balancer   a `BalancedChannel`, with a pool of its own
    otherwise, a setting of the pool                 a pool's channel
    otherwise                                        a `Channel`

Pools and balancers are imported only where they are used, so that a plain script starts quickly.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from orbit_lite._base.background import spawn
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.client.channel import Channel, endpoint_of
from orbit_lite.rpc.client.options import BlockingOptions, ChannelOptions, PoolOptions, only
from orbit_lite.rpc.endpoint import Endpoint, is_dns_target

if TYPE_CHECKING:
    from orbit_lite.rpc.client.balance.channel import BalancedChannel
    from orbit_lite.rpc.client.pooled_channel import PooledChannel

AsyncChannel: TypeAlias = "Channel | PooledChannel | BalancedChannel"

_OF_POOL = "retry", "breaker", "pool"
_OF_BALANCER = "policy", "service_config", "zone"


class InnerChannel(NamedTuple):
    """The asynchronous channel of a `BlockingChannel`.

    Attributes:
        owner: has the connections, and stays entered while the loop runs.
        close: begins to close the connections, on a loop that goes on running.
        name: the server or the servers, for messages.
        endpoint: None if the target names several servers.
    """

    channel: AsyncChannel
    owner: AbstractAsyncContextManager[object]
    close: Callable[[], object]
    name: str
    endpoint: Endpoint | None


def names_several(target: object) -> bool:
    """Return whether a target has a form that only a balancer takes: a list, a resolver or a `dns:///` name."""
    if isinstance(target, str):
        return is_dns_target(target) or ("," in target and not target.startswith("unix:") and "@" not in target)
    return isinstance(target, list | tuple) or callable(target)


def inner_channel(
    host: Any, port: int | None, path: str | None, web_prefix: str | None, options: BlockingOptions
) -> InnerChannel:
    """Return the channel for the arguments of a `BlockingChannel`. Raises the errors of that channel's class."""
    is_several = names_several(host)
    is_balanced = is_several or any(options.get(name) is not None for name in _OF_BALANCER)
    if not is_balanced and all(options.get(name) is None for name in _OF_POOL):
        channel = Channel(host, port, path=path, _web_prefix=web_prefix, **only(ChannelOptions, options))
        return InnerChannel(channel, channel, channel.close, channel.endpoint.url, channel.endpoint)

    from orbit_lite.rpc.client.pool import ConnectionPool  # noqa: PLC0415

    pool = ConnectionPool(options.get("config"), pool=options.get("pool"), **only(PoolOptions, options))
    endpoint = None
    target = host
    if is_several:
        if port is not None or path is not None:
            raise ConfigurationError("port, path: with several servers, each address has its own; leave them out")
    elif isinstance(host, str) and "://" in host and port is None and path is None:
        endpoint = pool.credentials.endpoint(host)
    else:
        endpoint = target = endpoint_of(host, port, path, has_tls=bool(options.get("ssl")), web_prefix=web_prefix)

    def close() -> None:
        spawn(pool.close(), "close the pool")

    if endpoint is not None and not is_balanced:
        return InnerChannel(pool._channel_to(pool.hold(endpoint), retry=True), pool, close, endpoint.url, endpoint)

    from orbit_lite.rpc.client.balance.channel import BalancedChannel  # noqa: PLC0415
    from orbit_lite.rpc.client.balance.resolve import Address  # noqa: PLC0415

    balanced = BalancedChannel(
        Address(target) if isinstance(target, Endpoint) else target,
        pool=pool,
        policy=options.get("policy"),
        service_config=options.get("service_config"),
    )
    return InnerChannel(balanced, pool, close, balanced._group.name, endpoint)
