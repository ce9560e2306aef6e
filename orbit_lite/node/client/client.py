"""A client that calls actors from a program outside the cluster.

The client notices a frozen node once the cluster has replaced it, or after 15 s without Raft, etcd or PostgreSQL.

Calls in a transaction are not hedged.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Hashable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar
from uuid import UUID

# Loaded before the first message, since a process may lose access to its files once it has started.
import orbit_lite.actors.values.messages.converter  # noqa: F401
from orbit_lite._base.text import path_of, trim
from orbit_lite.actors import ActorAccess
from orbit_lite.actors.calls.routing import refuse_key
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.model.updates import Topic
from orbit_lite.actors.patience import Tries, current_patience, held
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.queries.query import Asked
from orbit_lite.actors.reference import transaction_id
from orbit_lite.actors.spans import in_span, in_transaction_span
from orbit_lite.actors.subscriptions.feed import Inbox
from orbit_lite.actors.subscriptions.subscription import Attempt as SubscriptionAttempt
from orbit_lite.actors.transactions.running import run_nested, run_transaction
from orbit_lite.actors.turns.scope import current_scope, refuse_query, refuse_stream, scope_of
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.actors.wire.calls import read_result, with_attempt, write_call
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConfigurationError, Executed, IndexNotReady, OrbitError
from orbit_lite.model import AddressableReference, Attempt, Json, Outcome
from orbit_lite.node.client import surroundings
from orbit_lite.node.client.homes import Way
from orbit_lite.node.client.nodes import Failover, Nodes, note_reached
from orbit_lite.node.client.sessions import Session, Sessions
from orbit_lite.node.client.sharded_peer import ShardedPeer
from orbit_lite.node.client.transactions import ClientRun, CoordinatingNode, Coordinators
from orbit_lite.node.services.actors.peer import STREAM
from orbit_lite.node.services.actors.probes import Probes
from orbit_lite.node.services.queries import ask_node
from orbit_lite.node.services.subscribing import subscribe_at
from orbit_lite.rpc import BreakerConfig, ConnectionPool, PoolConfig, RetryConfig, TransportConfig
from orbit_lite.rpc.client.credentials import Credentials
from orbit_lite.rpc.rpc_config import toward_nodes
from orbit_lite.rpc.tls import TlsLike
from orbit_lite.rpc.tracing import CallTracing
from orbit_lite.telemetry.tracing import Tracing

if TYPE_CHECKING:
    from orbit_lite.node.client.idempotent import Idempotent
    from orbit_lite.rpc.client.balance.group import EndpointGroup
    from orbit_lite.rpc.client.balance.resolve import TargetLike
    from orbit_lite.rpc.client.balance.rules import ServiceConfig


_Result = TypeVar("_Result")

#: Idle seconds before a node is pinged, and the ping's timeout. This detects a frozen node before a call times out, so
#: another node can take the call.
_SILENCE, _ANSWER = 10.0, 5.0


def _entrances(
    target: TargetLike, pool: ConnectionPool, service_config: str | Mapping[str, Any] | None
) -> EndpointGroup | str:
    """Resolve `target` to the nodes in the client's configuration, which are called its *entrances*.

    Return a plain URL if there is only one node and no load balancing is needed. Otherwise return a group of endpoints.
    """
    only = target[0] if isinstance(target, list | tuple) and len(target) == 1 else target
    if isinstance(only, str) and "," not in only and not only.startswith("dns:") and service_config is None:
        return pool.credentials.endpoint(trim(only)).url
    from orbit_lite.rpc.client.balance.group import EndpointGroup  # noqa: PLC0415  # a single node needs none of it

    return EndpointGroup(target, pool, service_config=service_config)


def _idempotent(retry: RetryConfig, config: ServiceConfig | None) -> Idempotent | None:
    """Return the client's rules for methods that may run twice, or None if no such method is configured."""
    if not retry.idempotent_methods and (config is None or not config.methods):
        return None
    from orbit_lite.node.client.idempotent import Idempotent  # noqa: PLC0415  # most clients need none of it

    return Idempotent(retry, config)


class OrbitClient(ActorAccess):
    """Calls actors through any node of a cluster.

    Without arguments, the client finds its cluster as the command line does: by ORBIT_ENDPOINT and ORBIT_CLUSTER_FILE,
    or else as the cluster that `orbit-lite serve` runs on this machine.

    Create one client for the whole program, even at import time. Any event loop of any thread may use it, also after a
    fork. Each loop has its own connections, which close with that loop. `close`, or the end of `async with`, closes the
    client for all loops.

    A call that certainly did not run is tried on other nodes until its deadline, so you can restart a cluster one node
    at a time. With a single URL, calls wait through a restart of that node, and fail at once only if the client has
    never reached the node. Once the client knows where an actor lives, it calls that node directly.

    Args:
        server_urls: the nodes to call first, in any form that `BalancedChannel` takes, such as `dns:///orbit:50051`.
            None takes the nodes from the cluster file. See `BalancedChannel` for `policy`, `zone` and `service_config`.
        cluster_file: the credentials for a cluster with certificates. `orbit-lite cert export` writes this file.
        ssl: without a cluster file, the TLS context for all URLs except `http://` and `unix:`.
        token: without a cluster file, the bearer token that identifies the client.
        namespace: the cluster's namespace.
        request_timeout: the time limit of a call, in seconds.
        connection_timeout: seconds to make a connection. Calls fail if none of several nodes was reachable for so long.
        wrap_arguments: send arguments to Orbit-RS nodes as `{"value", "type_name"}` objects, as their actors expect.
        config: all settings of the transport. Its `connect_timeout` wins over `connection_timeout`.
        retry: the delays between attempts, and the idempotent methods as `/Type/method`. The client retries an
            idempotent method even if it may have run, and hedges it through another node after `hedging_delay`.
        trace_ratio: the fraction of calls that start a trace, from 0 to 1. None turns tracing off for this client.
        proxy: the HTTP proxy on the way to the nodes, as for `Channel`.
    """

    #: Sent with every call of a client without a token.
    _metadata: Mapping[str, str] | None = None

    def _reached_nodes(self) -> set[str]:
        """Return the set of the URLs for whose restart calls wait. The client adds each node that it reaches."""
        return set()

    def __init__(
        self,
        server_urls: TargetLike | None = None,
        *,
        cluster_file: Path | str | None = None,
        ssl: TlsLike | None = None,
        token: str | None = None,
        namespace: str = "default",
        connection_timeout: Duration = 10.0,
        request_timeout: Duration = 30.0,
        wrap_arguments: bool = True,
        config: TransportConfig | None = None,
        retry: RetryConfig | None = None,
        policy: str = "least_request",
        zone: str | None = None,
        service_config: str | Mapping[str, Any] | None = None,
        breaker: BreakerConfig | None = None,
        trace_ratio: float | None = None,
        proxy: str | bool | None = None,
    ) -> None:
        file, credentials = None, None
        reached = self._reached_nodes()
        advice = surroundings.Advice()
        if server_urls is None and cluster_file is None:
            if ssl is None and token is None:
                cluster_file, server_urls, advice = surroundings.find_cluster(reached)
            else:
                advice = surroundings.WITHOUT_SEARCH
        if cluster_file is not None:
            from orbit_lite.node.security.clusters import credentials_of  # noqa: PLC0415

            if ssl is not None:
                raise ConfigurationError("ssl: the cluster file has the certificates already")
            try:
                cluster_file = path_of(cluster_file)
            except ValueError as error:
                raise ConfigurationError(f"cluster_file: must be {error}") from error
            file, credentials = credentials_of(cluster_file)
        if server_urls is None:
            server_urls = (surroundings.DEFAULT,) if file is None else file.endpoints
        if not server_urls:
            raise ConfigurationError("server_urls is empty: name at least one node")
        self.namespace = namespace
        request_timeout = seconds_of(request_timeout, "request_timeout")
        connection_timeout = seconds_of(connection_timeout, "connection_timeout")
        self._request_timeout = request_timeout
        transport = config or TransportConfig(
            connect_timeout=connection_timeout,
            request_timeout=request_timeout,
            keep_alive_interval=_SILENCE,
            keep_alive_timeout=_ANSWER,
        )
        self._tracing = None if trace_ratio is None else Tracing(trace_ratio)
        tracing = None if trace_ratio is None else CallTracing(0.0)
        metadata = self._metadata if token is None else {"authorization": f"Bearer {trim(token)}"}
        shown, balancing = Credentials(credentials or ssl, metadata, proxy), PoolConfig(policy=policy)
        target = tuple(server_urls) if isinstance(server_urls, list) else server_urls

        def make_pool() -> ConnectionPool:
            pool = ConnectionPool(
                toward_nodes(transport),
                retry=retry,
                pool=balancing,
                breaker=breaker,
                zone=zone,
                tracing=tracing,
                proxy=False,
            )
            pool.credentials = shown  # shared, since loading certificates takes longer than many calls
            return pool

        def make_nodes() -> tuple[Nodes, Probes]:
            pool = make_pool()
            probes = Probes(pool)
            peer = partial(ShardedPeer, pool=pool, probes=probes, wrap_arguments=wrap_arguments)
            nodes = Nodes(_entrances(target, pool, service_config), pool, peer, connection_timeout, reached)
            nodes.advice = advice
            return nodes, probes

        renew: Callable[[], None] = lambda: None  # noqa: E731
        if cluster_file is not None and credentials is not None:
            from orbit_lite.node.client.renewal import FileRenewal  # noqa: PLC0415

            renew = FileRenewal(Path(cluster_file), credentials, make_pool).look_if_due
        nodes, _ = make_nodes()  # checks the settings; it never connects
        self._name = nodes.name
        longest = None if nodes.rules is None else nodes.rules.timeout
        self._call_timeout, self._longest = longest or request_timeout, longest or inf
        self._idempotent = _idempotent(nodes.pool.policy.config, nodes.config)
        self._sessions = Sessions(lambda: Session(*make_nodes(), renew), nodes.name)

    @property
    def _nodes(self) -> Nodes:
        return self._sessions.current().nodes

    @property
    def _coordinators(self) -> Coordinators:
        return self._sessions.current().coordinators

    def _way(self) -> ActorCaller:
        return self

    def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None = None,
        keyed_id: str = "",
    ) -> Coroutine[Any, Any, Json]:
        """Call an actor's method, and return its result.

        Args:
            keyed_id: the id to give the call, if it has an idempotency key. Proxies and actor references derive this id
                from their `idempotency_key`.

        Raises:
            OrbitError: the call has failed. The error's attribute `executed` says whether the method may have run.
        """
        patience = current_patience.get()
        if patience is not None and scope_of(self) is None:
            tries = Tries(is_from_client=True)
            send = partial(self._invoke, reference, method, held(args), timeout, keyed_id=keyed_id, tries=tries)
            work = patience.outlast(send, tries)
        elif self._idempotent is None or keyed_id:
            work = self._invoke(reference, method, args, timeout, keyed_id=keyed_id)
        else:
            work = self._invoke_by_rules(self._idempotent, reference, method, args, timeout)
        if self._tracing is None or not self._tracing.wants():
            return work
        return in_span(reference, method, work)

    async def _invoke_by_rules(
        self,
        idempotent: Idempotent,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        timeout: float | None,
    ) -> Json:
        path = f"/{reference.addressable_type}/{method}"
        if not idempotent.has(path) or scope_of(self) is not None:
            return await self._invoke(reference, method, args, timeout)
        deadline = monotonic() + (self._call_timeout if timeout is None else min(timeout, self._longest))
        taken: set[Way[ShardedPeer]] = set()

        async def attempt(_: int) -> Json:
            way = await self._nodes.another(reference, deadline, taken)
            return await self._invoke(reference, method, args, max(0.0, deadline - monotonic()), way)

        return await idempotent.run(path, attempt, deadline, self._nodes.count(reference))

    async def _invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        timeout: float | None,
        first: Way[ShardedPeer] | None = None,
        *,
        keyed_id: str = "",
        tries: Tries | None = None,
    ) -> Json:
        """Call an actor's method, and retry the call on other nodes where that is safe.

        Args:
            first: the node to ask first. Pass it only for an idempotent method, because it also allows retries after an
                attempt that may already have run the method.
            tries: if a job or a step makes the call, what its earlier tries have left; see `patience`.
        """
        if current_scope.get() is not None and (scope := scope_of(self)) is not None:
            if keyed_id:
                raise refuse_key(reference, method, is_in_transaction=True)
            return await scope.invoke(reference, method, args, timeout)
        session = self._sessions.current()
        nodes = session.nodes
        call_id = keyed_id or next(session.ids)
        if tries is not None:
            call_id = tries.call_id = tries.call_id or call_id
        call = write_call(reference, method, render_arguments(args), call_id)
        if keyed_id:
            call = with_attempt(call, Attempt.KEYED)
        elif tries is not None and tries.may_have_run:
            call = with_attempt(call, Attempt.AGAIN)
        began, failover = monotonic(), None
        left = self._call_timeout if timeout is None else min(timeout, self._longest)
        deadline = began + left
        if (way := first or nodes.known(reference, began) or nodes.likely(reference, began)) is None:
            way = await nodes.pick(deadline)
            left = deadline - monotonic()
        while True:
            peer = way.peer.shard_for(reference)
            try:
                reply = await peer.ask(call, left)
                break
            except OrbitError as error:
                if not peer.must_resend(call, error):
                    repeat = Attempt.IF_DURABLE if first is None else Attempt.AGAIN
                    failover = failover or Failover(nodes, reference, began, deadline, repeat)
                    way = await failover.after(way, error)
                    if failover.retries.doubt is error:
                        call, deadline = with_attempt(call, repeat), failover.retries.deadline
                left = max(0.0, deadline - monotonic())
        value, home = read_result(reply)
        if home is not None:
            nodes.passed_on(reference, way, *home)
        return parse_result(value)

    async def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """Call a method that is an async generator, and yield its values. See `ActorRef.stream`.

        Args:
            timeout: seconds for all values together.
        """
        refuse_stream(self, reference, method)
        call = write_call(reference, method, render_arguments(args))
        nodes, sent = self._nodes, monotonic()
        longest = None if nodes.config is None else nodes.config.of_method(STREAM).timeout
        deadline = sent + ((longest or self._request_timeout) if timeout is None else min(timeout, longest or inf))
        way = nodes.known(reference, sent) or await nodes.pick(deadline)
        failover, has_begun = Failover(nodes, reference, sent, deadline), False
        while True:
            try:
                peer = way.peer.shard_for(reference)
                async with aclosing(peer.stream(call, timeout=max(0.0, deadline - monotonic()))) as replies:
                    async for reply in replies:
                        has_begun = True
                        value, home = read_result(reply)
                        if home is not None:
                            nodes.passed_on(reference, way, *home)
                        yield parse_result(value)
                return
            except OrbitError as error:
                if has_begun:
                    raise
                way = await failover.after(way, error)

    async def _subscribe(self, topic: Topic) -> SubscriptionAttempt:
        """Subscribe to an actor's events or to a method's result, and yield batches of updates. See `ActorCaller`.

        The subscription goes through one node. If that node fails before the first update has arrived, another node is
        tried. A later failure is raised.
        """
        refuse_stream(self, topic.actor, topic.method or "events")
        session = self._sessions.current()
        nodes, now, has_begun = session.nodes, monotonic(), False
        failover = Failover(nodes, topic.actor, now, now + self._request_timeout)
        way = nodes.known(topic.actor, now) or await nodes.pick(now + self._request_timeout)
        while True:
            try:
                source = subscribe_at(nodes.pool, way.peer.shard_for(topic.actor).url, topic)
                async with aclosing(session.relays.relay(topic, source, Inbox())) as attempt:
                    async for updates in attempt:
                        has_begun = True
                        note_reached(nodes._reached, nodes.name)
                        yield updates
                return
            except OrbitError as error:
                if has_begun:
                    raise
                error.executed = Executed.NO  # it changes nothing
                way = await failover.after(way, error)

    # ------------------------------------------------------------ transactions

    def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> Coroutine[Any, Any, _Result]:
        """Run a function as a transaction, which one of the nodes coordinates. See `ActorCaller`."""
        run = partial(self._run_transaction, function, args, id, timeout)
        patience = current_patience.get()
        if patience is None or scope_of(self) is not None:
            work = run()
        else:
            work = patience.outlast(run, Tries(is_transaction=True, is_from_client=True))
        if self._tracing is None or not self._tracing.wants():
            return work
        return in_transaction_span(function, work)

    async def _run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        id: str | None,
        timeout: float | None,
    ) -> _Result:
        if (scope := scope_of(self)) is not None:
            return await run_nested(scope, function, args, id=id, timeout=timeout)
        limit = self._request_timeout if timeout is None else timeout
        deadline = monotonic() + limit
        first: int | None = None

        async def begin(since: int | None) -> ClientRun | Outcome:
            nonlocal first
            run = ClientRun(self, self.coordinator, self._settle, id or secrets.token_hex(12), since, deadline)
            if id is not None:  # now, so that the function does not run if it has committed, and `outcome` can stop it
                known, _ = await self._ask_any(partial(self._begin, run, first), deadline)
                first = run.begun if first is None else first
                return known if known.is_committed else run
            if not self._coordinators:
                await self.coordinator(None, deadline)  # so that the function does not run if no node can be reached
            return run

        settle = None if id is None else partial(self._settle, id)
        return await run_transaction(begin, function, args, id=id, settle=settle, timeout=limit)

    async def _begin(self, run: ClientRun, first: int | None, url: str, timeout: float) -> Outcome:
        return await run.begin(await self._coordinators.find(url, timeout), first)

    async def coordinator(self, key: Hashable, deadline: float) -> tuple[CoordinatingNode, Callable[[str, str], None]]:
        """Choose a node to coordinate a transaction, preferably the node that runs the actor `key`. Raises OrbitError.

        Returns:
            The chosen node, and a function that corrects the client's cache of where actors run. If a reply says that
                the actor runs on another node, call this function with that node's id and URL.
        """
        found, way = await self._ask_any(self._coordinators.find, deadline, key)
        return found, partial(self._nodes.passed_on, key, way)

    async def outcome(self, id: str | UUID | int) -> Outcome:
        """Return how a transaction ended; see `ActorAccess.outcome`."""
        return await self._settle(transaction_id(id), is_final=True)

    async def _settle(self, id: str, *, is_final: bool = False) -> Outcome:
        ask = partial(self._coordinators.settle, id, is_final=is_final)
        found, _ = await self._ask_any(ask, monotonic() + self._request_timeout)
        return found

    async def _query(self, question: Asked, *, timeout: float | None = None) -> Any:
        """Send a query that searches the saved actors, and return the answer. Any node can answer it. See `Finder`."""
        refuse_query(self)

        async def ask(url: str, left: float) -> Any:
            try:
                return await ask_node(self._nodes.pool.channel(url, retry=False), question, left)
            except IndexNotReady as error:  # the node has waited, and no other one would answer
                return error

        answer, _ = await self._ask_any(ask, monotonic() + (self._request_timeout if timeout is None else timeout))
        if isinstance(answer, IndexNotReady):
            raise answer
        return answer

    async def _ask_any(
        self, ask: Callable[[str, float], Awaitable[_Result]], deadline: float, key: Hashable = None
    ) -> tuple[_Result, Way[ShardedPeer]]:
        """Try a request on one node after another. Return the first answer, and the node that gave it.

        Args:
            ask: makes the request, given a node's URL and the seconds left.
            key: an actor, or None. If the client knows the node on which this actor runs, that node is asked first.
        """
        now, failover = monotonic(), None
        way = self._nodes.known(key, now) or self._nodes.likely(key, now) or await self._nodes.pick(deadline)
        while True:
            try:
                return await ask(way.peer.shard_for(key).url, deadline - monotonic()), way
            except OrbitError as error:
                failover = failover or Failover(self._nodes, key, now, deadline)
                way = await failover.after(way, error)

    async def close(self) -> None:
        """Close the connections of all event loops. Calls in flight fail, and say whether they may have run."""
        await self._sessions.close()

    async def __aenter__(self) -> Self:
        self._sessions.current()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<OrbitClient {self._name}>"
