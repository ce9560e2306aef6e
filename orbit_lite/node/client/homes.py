"""Caches the nodes (*homes*) of the actors that a client has called, so that later calls go there directly. No I/O.

Only *entrances*, the nodes in the client's configuration, can name homes. The client does not trust a node that it
learned from another node, so nobody can redirect the client from one forged address to the next.

For an actor without a cached home, the client chooses as the cluster would, among the entrances that were named as
homes of that actor type. A wrong guess costs what any other choice would: the node forwards the call.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

from orbit_lite._base.text import ip_of
from orbit_lite.directory.placement import Placement
from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.identifiers import REMEMBERED_ACTORS
from orbit_lite.rpc.endpoint import Endpoint

#: Maximum number of cached homes, and of learned nodes.
MAX_HOMES = REMEMBERED_ACTORS
MAX_LEARNED = 1_000

P = TypeVar("P")


@dataclass(slots=True, eq=False)
class Way(Generic[P]):
    """A node to which a client can send calls.

    Attributes:
        peer: the object that makes the calls.
        is_entrance: True for a node in the client's configuration, False for a node that the client has learned of.
    """

    endpoint: Endpoint
    peer: P
    is_entrance: bool = True
    away_until: float = 0.0
    """The monotonic time until which the node is avoided. Infinite while nobody has verified who answers there."""
    membership_token: str = ""
    """Sent with calls to a learned node, so that no other node at its address runs them. Empty if it is not known."""


class KnownHomes(Generic[P]):
    """A client's cache of the node on which each actor runs.

    Args:
        entrance: returns the `Way` to an endpoint if that is one of the client's configured nodes, else None.
    """

    def __init__(self, entrance: Callable[[Endpoint], Way[P] | None]) -> None:
        self.of_actor: dict[Hashable, Way[P]] = {}
        #: The nodes that are not entrances, by the URL under which an entrance has named them.
        self.learned: dict[str, Way[P]] = {}
        self._entrance = entrance
        self._hosts: dict[str, dict[NodeId, Way[P]]] = {}  # by actor type
        self._placement = Placement()

    def passed_on(self, key: Hashable, way: Way[P], url: str) -> Endpoint | None:
        """Update the cache after the node `way` has forwarded a call of the actor `key` to the node at `url`.

        The actor's cached node is dropped. It is replaced by `url` if the client already knows that node, and `way` is
        one of the client's configured nodes. Addresses that other nodes name are not trusted.

        Returns:
            The endpoint of `url` if the client does not know that node yet, and may add it with `learn`. Otherwise
                None.
        """
        self.of_actor.pop(key, None)
        if not way.is_entrance:
            return None
        home = self.learned.get(url)
        if home is None:
            endpoint = _endpoint(url, way.endpoint)
            if endpoint is None:
                return None
            home = self._entrance(endpoint)
            if home is None:
                return endpoint if len(self.learned) < MAX_LEARNED else None
        self.keep(key, home)
        return None

    def keep(self, key: Hashable, home: Way[P]) -> None:
        """Record in the cache that the actor `key` runs on the node `home`, so that its later calls go there."""
        if len(self.of_actor) >= MAX_HOMES:
            del self.of_actor[next(iter(self.of_actor))]
        self.of_actor[key] = home

    def note_host(self, key: Hashable, node_id: str) -> None:
        """Remember that a node hosts the type of the actor `key`, so that `guess` can choose it for other such actors.

        The node is the one on which the actor runs according to the cache, and `node_id` is its id. Nothing is
        remembered unless that node is in the client's configuration.
        """
        if isinstance(key, AddressableReference) and (home := self.of_actor.get(key)) is not None and home.is_entrance:
            with suppress(ParseError):
                hosts = self._hosts.get(key.addressable_type, {})
                others = {host: way for host, way in hosts.items() if way is not home}  # it may have a new id
                self._hosts[key.addressable_type] = {**others, NodeId.parse(node_id): home}

    def guess(self, actor: AddressableReference) -> Way[P] | None:
        """Return the configured node on which the actor probably runs or will be placed, or None if none is known."""
        hosts = self._hosts.get(actor.addressable_type)
        host = self._placement.place(actor, list(hosts)) if hosts else None
        return hosts[host] if hosts and host is not None else None

    def forget(self, way: Way[P]) -> None:
        """Forget which actors live on a node."""
        for key in [key for key, home in self.of_actor.items() if home is way]:
            del self.of_actor[key]
        for name, hosts in self._hosts.items():
            self._hosts[name] = {host: other for host, other in hosts.items() if other is not way}

    def learn(self, url: str, endpoint: Endpoint, peer: P) -> Way[P]:
        """Remember a node that is not in the client's configuration, and return its `Way`.

        The node gets no calls at first, so that the caller can verify its address. To let calls go there, the caller
        then sets `away_until` of the returned `Way` to 0.
        """
        way = self.learned[url] = Way(endpoint, peer, is_entrance=False, away_until=inf)
        return way


def _endpoint(url: str, said_by: Endpoint) -> Endpoint | None:
    """Parse a URL at which, according to the node at `said_by`, an actor runs.

    Return None if the URL is invalid, or if it would be unsafe for the client to connect to it. That is the case if a
    remote node points to the client's own machine, or if only one of the URL and `said_by` uses TLS.
    """
    try:
        endpoint = Endpoint.parse(url)
    except ParseError:
        return None
    if endpoint.host is None or endpoint.tls is not said_by.tls:
        return None
    return endpoint if not _is_own_machine(endpoint) or _is_own_machine(said_by) else None


def _is_own_machine(endpoint: Endpoint) -> bool:
    if endpoint.host is None or endpoint.host == "localhost" or endpoint.host.endswith(".localhost"):
        return True
    address = ip_of(endpoint.host.partition("%")[0])
    return address is not None and (address.is_loopback or address.is_unspecified)
