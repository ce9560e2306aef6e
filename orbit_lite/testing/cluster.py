"""A cluster in memory and in virtual time, for tests of actors whose nodes fail.

@virtual_time
async def test_money_survives_the_loss_of_a_node(cluster) -> None:   # cluster = MemoryCluster(actors=[Account])
    await cluster.actor(Account, "alice").credit(500)
    cluster.kill("n1")
    assert await cluster.actor(Account, "alice").balance() == 500

The nodes run the production code on a simulated network and a simulated log. `simulation.actors` injects many more
faults into the same nodes.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, TypeVar, cast

from orbit_lite.actors import ActorAccess, ActorCaller, ActorRegistry, ActorSystem, render_arguments
from orbit_lite.actors._threads import has_working_threads
from orbit_lite.durable._find import ListIndexes, Search
from orbit_lite.durable._scope import current_scope, refuse_query, refuse_stream
from orbit_lite.errors import ConfigurationError, Executed, InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest, Json, NodeId, Outcome
from orbit_lite.model._updates import Topic, Update
from orbit_lite.testing.clock import Deadlock
from orbit_lite.testing.simulation.actors.log import Log
from orbit_lite.testing.simulation.actors.member import Member, call_actor, subscribe_at_any
from orbit_lite.testing.simulation.actors.network import Carried, Network
from orbit_lite.testing.simulation.process import Process, repeatable
from orbit_lite.testing.simulation.world import World
from orbit_lite.values._arguments import parse_result

__all__ = ["MemoryCluster"]

_ActorClass = TypeVar("_ActorClass", bound=type)
_Result = TypeVar("_Result")

#: Real seconds between two looks at a thread that works.
_POLL = 0.001
#: In virtual seconds: the time limit of a test, that of a call, and the pause between attempts.
_LONGEST, _PATIENCE, _PAUSE = 24 * 3600.0, 30.0, 0.1


class MemoryCluster(ActorAccess):
    """Nodes n1, n2, … with durable actors. The test is an external client that uses `actor` and `transact`.

    actors: classes that every node hosts. seed: determines all delays, so runs are reproducible.
    """

    def __init__(self, nodes: int = 3, *, actors: Iterable[type] = (), seed: int = 0) -> None:
        self._world = World(seed)
        self._registry = ActorRegistry()
        self._names = [NodeId(f"n{number}") for number in range(1, nodes + 1)]
        self._members: dict[NodeId, Member] = {}
        self._network: Network[Member] = Network(self._world, self._members)
        self._log = Log(self._network, self._names, lambda *_: None)
        self._lives = itertools.count(1)
        self._started: list[Member] = []
        self._client = _Client(self._network, self._names, self._ensure_started)
        self._has_played = self._is_playing = False
        for cls in actors:
            self.register(cls)

    def register(self, cls: _ActorClass, /, **given: Any) -> _ActorClass:
        """Host an actor class on every node. given: its constructor's arguments.

        Raises ConfigurationError after the first call, which starts the nodes.
        """
        if self._members:
            raise ConfigurationError("the nodes run already: register actors before the first call")
        self._registry.register(cls, **given)
        return cls

    def _way(self) -> ActorCaller:
        return self._client

    def play(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Run a coroutine beside the nodes in virtual time, and return its result. Only once per cluster.

        The nodes start at the first call.
        """
        if self._has_played:
            raise ConfigurationError("a MemoryCluster plays once: make a new one")
        self._has_played = self._is_playing = True
        self._waited = 0.0  # real seconds since the last jump
        with repeatable(self._world):
            try:
                return self._watch(self._client.begin(work))
            finally:
                self._is_playing = False
                for member in self._started:
                    member.process.clean_up()
                    if hasattr(member, "system"):  # it has started
                        member.system._threads.close()
                self._client.process.clean_up()

    def _watch(self, task: asyncio.Task[_Result]) -> _Result:
        while not task.done():
            self._wait_for_threads()
            self._world.advance()
            if self._world.now > _LONGEST:
                raise Deadlock(f"the test has not ended after {_LONGEST / 3600:g} virtual hours")
        return task.result()

    def _wait_for_threads(self) -> None:
        """Let the next jump take real time while `@blocking` methods work, as in `VirtualTimeLoop`."""
        busy = [one.process for one in self._started if one.process.runs and has_working_threads(one.process.loop)]
        while busy and self._waited < self._world.until_next:
            for process in busy:
                if process.loop._ready:  # type: ignore[attr-defined]  # private to asyncio
                    process.post(lambda: None)
                    return
            time.sleep(_POLL)
            self._waited += _POLL
        if self._world.until_next:
            self._waited = 0.0

    # ------------------------------------------------------------ faults

    def _ensure_started(self) -> None:
        if not self._is_playing:
            raise ConfigurationError("nothing runs: call actors in a test with @virtual_time that has the cluster")
        if not self._members:
            for name in self._names:
                self._start(name)

    def _start(self, name: NodeId) -> None:
        self._log.restarted(name)
        member = self._members[name] = Member(
            name,
            self._network,
            self._log,
            incarnation=next(self._lives),
            replayed=len(self._log.entries),
            registry=self._registry,
            resources={},
            placement={},
        )
        self._started.append(member)

    def kill(self, name: str) -> None:
        """Kill a node, as `kill -9` does. Its log stays on its disk."""
        self._member(name).kill()
        self._log.look_soon()

    def restart(self, name: str) -> None:
        """Restart a node, killing it first if it is running."""
        self.kill(name)
        self._start(NodeId(name))

    def isolate(self, name: str) -> None:
        """Cut a node off from the others, but not from the test."""
        self._network.cut |= {frozenset((self._member(name).node_id, other)) for other in self._names}
        self._network.cut.discard(frozenset((NodeId(name),)))
        self._log.look_soon()

    def heal(self) -> None:
        """Restore all connections."""
        self._network.cut.clear()
        self._log.look_soon()

    def _member(self, name: str) -> Member:
        self._ensure_started()
        member = self._members.get(NodeId(name))
        if member is None:
            raise ConfigurationError(f"there is no node {name!r}, only {', '.join(node.key for node in self._names)}")
        return member


class _Client:
    """The test's own process. It tries the nodes in turn, as `OrbitClient` does."""

    def __init__(self, network: Network[Member], names: Sequence[NodeId], ensure_started: Callable[[], None]) -> None:
        self.node_id = NodeId("test")
        self.process = Process(network.world)
        self.serving: dict[Carried[Any, Any], None] = {}
        self._network = network
        self._nodes = itertools.cycle(names)
        self._numbers = itertools.count(1)
        self._ensure_started = ensure_started

    def begin(self, work: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
        """Run the test in this process."""
        task = self.process.loop.create_task(work, name="test")
        self.process.post(lambda: None)  # so that the loop turns
        return task

    async def _ask(self, work: Callable[[Attempt, Member], Awaitable[_Result]], timeout: float | None) -> _Result:
        self._ensure_started()
        attempt, limit = Attempt.FIRST, _PATIENCE if timeout is None else timeout
        deadline = asyncio.get_running_loop().time() + limit
        while True:
            left = deadline - asyncio.get_running_loop().time()
            try:
                return await self._network.call(self, next(self._nodes), partial(work, attempt), timeout=left)
            except InvocationFailed:
                raise
            except OrbitError as error:
                if not error.retryable or asyncio.get_running_loop().time() + _PAUSE >= deadline:
                    raise
                if error.executed is not Executed.NO:
                    attempt = Attempt.IF_DURABLE
            await asyncio.sleep(_PAUSE)

    async def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None = None,
        keyed_id: str = "",
    ) -> Json:
        """See ActorCaller."""
        scope = current_scope.get()
        if scope is not None and isinstance(node := scope.run.owner, ActorSystem):  # a transaction runs on its node
            return await node.invoke(reference, method, args, timeout=timeout, keyed_id=keyed_id)
        text, name = render_arguments(args), keyed_id or f"test-{next(self._numbers)}"

        async def call(attempt: Attempt, member: Member) -> Json:
            attempt = attempt or (Attempt.KEYED if keyed_id else Attempt.FIRST)
            request = InvocationRequest(reference, method, text, call_id=name, attempt=attempt)
            return parse_result(await call_actor(member, request, 0, _PATIENCE if timeout is None else timeout))

        return await self._ask(call, timeout)

    def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """See ActorCaller."""
        raise NotImplementedError("a MemoryCluster has no streams: test them on a MemoryNode")

    def _subscribe(self, topic: Topic) -> AsyncGenerator[Sequence[Update], None]:
        """See ActorCaller."""
        if (scope := current_scope.get()) is not None:
            refuse_stream(scope.run.owner, topic.actor, topic.method or "events")
        self._ensure_started()
        return subscribe_at_any(self._network, self, self._nodes, topic)

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        """See ActorCaller."""
        name = id or f"test-{next(self._numbers)}"

        async def run(_: Attempt, member: Member) -> tuple[_Result | None, Exception | None]:
            try:
                return await member.system.run_transaction(function, args, id=name, timeout=timeout), None
            except Exception as error:  # the function's own errors reach the caller
                if isinstance(error, OrbitError) and not isinstance(error, InvocationFailed):
                    error.peer = None
                    raise
                return None, error

        result, error = await self._ask(run, timeout)
        if error is not None:
            raise error
        return cast(_Result, result)

    async def outcome(self, id: str) -> Outcome:
        """See ActorCaller."""
        return await self._ask(lambda _, member: member.system.outcome(id), None)

    async def _query(self, question: Search | ListIndexes, *, timeout: float | None = None) -> Any:
        """See Finder."""
        if (scope := current_scope.get()) is not None:
            refuse_query(scope.run.owner)
        return await self._ask(lambda _, member: member.system._query(question, timeout=timeout), timeout)
