"""Caches the homes of the actors that a client has called. Does no I/O.

Only entrances, the nodes in the client's configuration, can name homes. The client does not trust a node that it
learned from another one, so nobody can redirect it from one forged address to the next.

For any other actor the client chooses as the cluster would, among the entrances that were named as homes of its type.
A wrong guess costs what any other choice would: the node forwards the call.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

from orbit_lite._text import ip_of
from orbit_lite.directory.placement import Placement
from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.identifiers import REMEMBERED_ACTORS
from orbit_lite.rpc.endpoint import Endpoint

__all__ = ["KnownHomes", "Way"]

#: Maximum number of cached homes, and of learned nodes.
MAX_HOMES = REMEMBERED_ACTORS
MAX_LEARNED = 1_000

P = TypeVar("P")


@dataclass(slots=True, eq=False)
class Way(Generic[P]):
    """A node that takes calls. peer: the object that makes them."""

    endpoint: Endpoint
    peer: P
    is_entrance: bool = True
    away_until: float = 0.0
    """Until this monotonic time, its actors' calls go to any entrance; inf = nobody has verified who answers there."""
    membership_token: str = ""
    """Names a learned node in its calls, so that no other node at its address runs them; empty = it is not known."""


class KnownHomes(Generic[P]):
    """entrance: returns the route to an endpoint if that is an entrance."""

    def __init__(self, entrance: Callable[[Endpoint], Way[P] | None]) -> None:
        self.of_actor: dict[Hashable, Way[P]] = {}
        #: Keyed by the URL that an entrance gave for them.
        self.learned: dict[str, Way[P]] = {}
        self._entrance = entrance
        self._hosts: dict[str, dict[NodeId, Way[P]]] = {}  # by actor type
        self._placement = Placement()

    def passed_on(self, key: Hashable, way: Way[P], url: str) -> Endpoint | None:
        """Record that the node forwarded the call to `url`. Return the endpoint if it is new and may be learned."""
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
        """Send the actor's next calls to this node."""
        if len(self.of_actor) >= MAX_HOMES:
            del self.of_actor[next(iter(self.of_actor))]
        self.of_actor[key] = home

    def note_host(self, key: Hashable, node_id: str) -> None:
        """Note that the home which was just named for an actor hosts its type."""
        if isinstance(key, AddressableReference) and (home := self.of_actor.get(key)) is not None and home.is_entrance:
            with suppress(ParseError):
                hosts = self._hosts.get(key.addressable_type, {})
                others = {host: way for host, way in hosts.items() if way is not home}  # it may have a new id
                self._hosts[key.addressable_type] = {**others, NodeId.parse(node_id): home}

    def guess(self, actor: AddressableReference) -> Way[P] | None:
        """Return the entrance that probably is the actor's home, or will be."""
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
        """Remember a node. Calls go there once its `away_until` is 0."""
        way = self.learned[url] = Way(endpoint, peer, is_entrance=False, away_until=inf)
        return way


def _endpoint(url: str, said_by: Endpoint) -> Endpoint | None:
    """Return the endpoint of a home if the client may follow that node's redirect: never to the client's own machine,
    nor without the TLS that the client uses."""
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
