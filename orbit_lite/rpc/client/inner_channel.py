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
from orbit_lite.rpc.endpoint import Endpoint, is_dns_target

if TYPE_CHECKING:
    from orbit_lite.rpc.client.balance.channel import BalancedChannel
    from orbit_lite.rpc.client.pooled_channel import PooledChannel

AsyncChannel: TypeAlias = "Channel | PooledChannel | BalancedChannel"

#: What to do in place of each argument that only a `Channel` has.
_INSTEAD = {
    "wait_for_ready": 'set "waitForReady" in a service_config',
    "server_hostname": "call each server by a name that its certificate has",
    "authority": "call each server by the name that requests must have",
}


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
    host: Any,
    port: int | None,
    path: str | None,
    web_prefix: str | None,
    *,
    shared: dict[str, Any],
    of_channel: dict[str, Any],
    of_pool: dict[str, Any],
    of_balancer: dict[str, Any],
) -> InnerChannel:
    """Return the channel for the arguments of a `BlockingChannel`. Raises the errors of that channel's class.

    Args:
        shared: the arguments that both `Channel` and `ConnectionPool` take.
        of_channel: the further arguments of `Channel`.
        of_pool: the further arguments of `ConnectionPool`. None stands for an argument that was left out.
        of_balancer: the further arguments of `BalancedChannel`, likewise.
    """
    is_several = names_several(host)
    is_balanced = is_several or any(value is not None for value in of_balancer.values())
    if not is_balanced and all(value is None for value in of_pool.values()):
        channel = Channel(host, port, path=path, _web_prefix=web_prefix, **shared, **of_channel)
        return InnerChannel(channel, channel, channel.close, channel.endpoint.url, channel.endpoint)

    from orbit_lite.rpc.client.pool import ConnectionPool  # noqa: PLC0415
    from orbit_lite.rpc.client.pooled_channel import PooledChannel  # noqa: PLC0415

    for name, value in of_channel.items():
        if value:
            raise ConfigurationError(f"{name}: a channel that retries or balances does not take it; {_INSTEAD[name]}")
    pool = ConnectionPool(**shared, **of_pool)
    endpoint = None
    target = host
    if is_several:
        if port is not None or path is not None:
            raise ConfigurationError("port, path: with several servers, each address has its own; leave them out")
    elif isinstance(host, str) and "://" in host and port is None and path is None:
        endpoint = pool.credentials.endpoint(host)
    else:
        endpoint = target = endpoint_of(host, port, path, has_tls=bool(shared["ssl"]), web_prefix=web_prefix)

    def close() -> None:
        spawn(pool.close(), "close the pool")

    if endpoint is not None and not is_balanced:
        return InnerChannel(PooledChannel(pool.hold(endpoint), retry=True), pool, close, endpoint.url, endpoint)

    from orbit_lite.rpc.client.balance.channel import BalancedChannel  # noqa: PLC0415
    from orbit_lite.rpc.client.balance.resolve import Address  # noqa: PLC0415

    balanced = BalancedChannel(Address(target) if isinstance(target, Endpoint) else target, pool=pool, **of_balancer)
    return InnerChannel(balanced, pool, close, balanced._group.name, endpoint)
