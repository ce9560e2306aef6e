"""The deprecated classes of `orbit_lite.directory`, which keep programs for earlier releases working."""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from orbit_lite._compat import deprecated
from orbit_lite._runtime.outcomes import task_of
from orbit_lite.directory import MemberTable, Observation, Placement
from orbit_lite.directory.questions import Questions
from orbit_lite.errors import AddressableNotFound, ClusterError, ConfigurationError, NodeNotFound
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeResolver, NodeView
from orbit_lite.rpc import Endpoint


@dataclass(frozen=True, slots=True)
class MemberView:
    """A member of the cluster, in the deprecated form of `NodeView`.

    Attributes:
        incarnation: identifies one start of the member's process; 0 if it is not known.
    """

    info: NodeInfo
    incarnation: int
    last_seen: float
    reachable: bool
    is_self: bool = False
    last_error: str = ""


def member_view(view: NodeView, table: MemberTable | None) -> MemberView:
    incarnation = 0
    if table is not None:
        incarnation = table._self[1] if view.is_self and table._self else table._members[view.node.id].incarnation
    return MemberView(view.node, incarnation, view.last_seen, view.reachable, view.is_self, view.last_error)


def _home(placement: Placement, hosts: tuple[NodeId, ...], actor: AddressableReference) -> NodeId:
    if (home := placement.place(actor, hosts)) is None:
        raise AddressableNotFound(str(actor))
    return home


class Membership(MemberTable):
    """A deprecated table of the cluster's members that also implements `NodeResolver`.

    It expects a node's incarnation number to grow with each start of the node, and ignores announcements with a lower
    number than it knows.
    """

    @deprecated("use AnnouncedDirectory, and its table")
    def __init__(
        self,
        node_id: NodeId,
        *,
        lease_duration: float = 15.0,
        placement: Placement | None = None,
        seeds: Mapping[NodeId, str] | None = None,
    ) -> None:
        super().__init__(node_id, lease_duration=lease_duration, seeds=seeds)
        self._placement = placement or Placement()

    def observe(self, info: NodeInfo, *, incarnation: int, now: float) -> Observation:
        """Record the description that a node has announced.

        If the table already knows a higher incarnation (a later start) of that node, ignore it and return STALE.
        """
        self.advance(now)
        if info.id in self._members and incarnation < self._members[info.id].incarnation:
            return Observation.STALE
        return super().observe(info, incarnation=incarnation, now=now)

    def views(self, now: float) -> list[MemberView]:  # type: ignore[override]
        """Return all members: ourselves first, then sorted by id."""
        return [member_view(view, self) for view in super().views(now)]

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the node's latest announced endpoint, or else its address among the seeds. Raises NodeNotFound."""
        if (address := self.address_of(node_id)) is None:
            raise NodeNotFound(str(node_id))
        return address

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Return the actor's node. Raises AddressableNotFound when none hosts its type."""
        return _home(self._placement, self.hosts_of(addressable.addressable_type), addressable)


class StaticNodeResolver:
    """A NodeResolver over a fixed list of nodes.

    Args:
        nodes: the endpoint of each node.
        types: the nodes that host each actor type. With None, all nodes host all types.

    Raises:
        ParseError: an endpoint is malformed.
        NodeNotFound: a host in `types` is not among the nodes.
    """

    @deprecated("write an orbit_lite.NodeResolver, or use AnnouncedDirectory with seeds")
    def __init__(
        self,
        nodes: Mapping[NodeId, str],
        *,
        types: Mapping[str, Iterable[NodeId]] | None = None,
        placement: Placement | None = None,
    ) -> None:
        self._urls = {node_id: Endpoint.parse(url).url for node_id, url in nodes.items()}
        self._types = {name: tuple(sorted(set(hosts))) for name, hosts in (types or {}).items()}
        self._default = tuple(sorted(self._urls)) if types is None else ()
        self._placement = placement or Placement()
        if unknown := set().union(*self._types.values()) - self._urls.keys():
            raise NodeNotFound(str(min(unknown)))

    def hosts_of(self, addressable_type: str) -> tuple[NodeId, ...]:
        """Return the nodes that host the type, sorted."""
        return self._types.get(addressable_type, self._default)

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the node's endpoint. Raises NodeNotFound."""
        if node_id not in self._urls:
            raise NodeNotFound(str(node_id))
        return self._urls[node_id]

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Return the actor's node. Raises AddressableNotFound when none hosts its type."""
        return _home(self._placement, self.hosts_of(addressable.addressable_type), addressable)

    def __repr__(self) -> str:
        return f"<StaticNodeResolver {', '.join(map(str, sorted(self._urls)))}>"


class CachingNodeResolver:
    """A NodeResolver that caches the answers of `inner`. Callers that ask at the same time share one look-up.

    Call `close` at the end.

    Args:
        ttl: seconds to keep an answer.
        negative_ttl: seconds to keep the answer "not found".
        max_entries: the most answers about nodes to keep. As many answers about actors are kept.
    """

    @deprecated("keep answers in your own orbit_lite.NodeResolver")
    def __init__(
        self,
        inner: NodeResolver,
        *,
        ttl: float = 30.0,
        negative_ttl: float = 1.0,
        max_entries: int = 10_000,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        for name, value, least in (("ttl", ttl, 0), ("negative_ttl", negative_ttl, 0), ("max_entries", max_entries, 1)):
            if not value >= least:
                raise ConfigurationError(f"{name}={value!r}: must be at least {least}")
        self._nodes = _Cache(inner.resolve_node, NodeNotFound, (ttl, negative_ttl), max_entries, clock)
        self._actors = _Cache(inner.resolve_addressable, AddressableNotFound, (ttl, negative_ttl), max_entries, clock)

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the node's endpoint. Raises what the inner resolver does."""
        return await self._nodes.get(node_id)  # type: ignore[no-any-return]

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        """Return the actor's node. Raises what the inner resolver does."""
        return await self._actors.get(addressable)  # type: ignore[no-any-return]

    def invalidate(self, name: NodeId | AddressableReference | None = None) -> None:
        """Drop the cached answers about a node and its actors, about one actor, or (with None) all answers.

        Look-ups that are running still answer their callers, but their results are not cached.
        """
        for cache in (self._nodes, self._actors):
            for key, (answer, _) in list(cache.answers.items()):
                if name in (None, key, answer):
                    del cache.answers[key]
            cache._open.pop(name, None)
            if name is None or (isinstance(name, NodeId) and cache is self._actors):
                cache._open.clear()

    async def close(self) -> None:
        """Cancel the running look-ups, and wait until they have ended."""
        self.invalidate()
        await asyncio.gather(self._nodes.close(), self._actors.close())

    def __repr__(self) -> str:
        return f"<CachingNodeResolver {len(self._nodes.answers)} nodes, {len(self._actors.answers)} actors>"


@dataclass(eq=False, repr=False)
class _Cache(Questions[Any, tuple[object, float]]):
    """An LRU cache of a resolver's answers, either about nodes or about actors.

    Attributes:
        look_up: asks the resolver.
        missing: the error that means "not found". It is cached, too.
        ttls: seconds to keep an answer, and seconds to keep a "not found".
        size: the most answers to keep.
    """

    look_up: Callable[[Any], Any]
    missing: type[ClusterError]
    ttls: tuple[float, float]
    size: int
    clock: Callable[[], float]

    def __post_init__(self) -> None:
        super().__init__(self._find_and_keep)
        self.answers: OrderedDict[object, tuple[object, float]] = OrderedDict()

    async def get(self, key: object) -> Any:
        answer, expires = self.answers.pop(key, (None, 0.0))
        if answer is not None and self.clock() < expires:
            self.answers[key] = answer, expires
        else:
            answer, _ = await self.ask(key)
        if isinstance(answer, ClusterError):
            raise self.missing(answer.message)
        return answer

    async def _find_and_keep(self, key: object) -> tuple[object, float]:
        try:
            answer, ttl = await self.look_up(key), self.ttls[0]
        except self.missing as error:
            answer, ttl = error, self.ttls[1]
        is_valid = key in self._open and task_of(self._open[key].task) is asyncio.current_task()
        if is_valid and ttl > 0:
            self.answers[key] = answer, self.clock() + ttl
            if len(self.answers) > self.size:
                self.answers.popitem(last=False)
        return answer, ttl

    def _ended(self, key: object, question: Any) -> None:
        for asker in question.askers if question.task.cancelled() else ():
            asker.cancel()
        super()._ended(key, question)
