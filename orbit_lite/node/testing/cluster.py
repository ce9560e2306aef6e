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
import math
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial, wraps
from typing import Any, TypeVar, cast

import orbit_lite.testing.simulation  # noqa: F401  # before its submodules, or two importing threads can deadlock
from orbit_lite._base.background import has_working_threads, start_thread
from orbit_lite.actors import ActorAccess, ActorSystem
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.model.updates import Topic, Update
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.queries.query import Asked
from orbit_lite.actors.registry import ActorGroup, classes_in
from orbit_lite.actors.subscriptions.relays import Relays
from orbit_lite.actors.turns.scope import current_scope, refuse_query, refuse_stream
from orbit_lite.actors.turns.unserved import is_listed
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.errors import ConfigurationError, Executed, InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest, Json, NodeId, Outcome
from orbit_lite.node import NodeConfig
from orbit_lite.node.client.blocking import BlockingClient, blocking_client
from orbit_lite.node.jobs.local_nodes import local_nodes
from orbit_lite.node.testing.simulation.cluster import Cluster
from orbit_lite.node.testing.simulation.member import Member, call_actor, subscribe_at_any
from orbit_lite.node.testing.simulation.network import Network
from orbit_lite.testing.clock import Deadlock, VirtualTimeLoop
from orbit_lite.testing.simulation.kernel.network import between
from orbit_lite.testing.simulation.kernel.process import Process, repeatable
from orbit_lite.testing.simulation.kernel.world import World
from orbit_lite.testing.threads import POLL, NewThreads, OnLoop

_ActorClass = TypeVar("_ActorClass", bound=type | ActorGroup)
_Result = TypeVar("_Result")

#: In virtual seconds: the time limit of a test, that of a call, and the pause between attempts.
_LONGEST, _PATIENCE, _PAUSE = 24 * 3600.0, 30.0, 0.1


class _Cluster(Cluster):
    """The simulated nodes of a `MemoryCluster`.

    When the process that runs a workflow step stops answering, another node waits for a while and then repeats the
    step. That wait normally depends on the lease duration. These nodes have short leases, but they wait as long as
    nodes with default settings do.
    """

    def _new_member(self, node_id: NodeId, **options: Any) -> Member:
        return super()._new_member(node_id, runner_patience=2 * NodeConfig()._lease_duration, **options)


class MemoryCluster(ActorAccess):
    """Nodes n1, n2, … with durable actors. The test is an external client that uses `actor` and `transact`.

    Args:
        actors: the classes and jobs that every node hosts.
        seed: determines all delays, so runs are reproducible.
    """

    def __init__(self, nodes: int = 3, *, actors: Iterable[type | ActorGroup] = (), seed: int = 0) -> None:
        self._world = World(seed)
        self._cluster = cluster = _Cluster(self._world, nodes)
        self._client = _Client(cluster.network, cluster.nodes, self._ensure_started)
        self._has_played = self._is_playing = self._may_start = False
        self._runner: threading.Thread | None = None  # runs the cluster in real time
        self._lock = threading.RLock()  # keeps that thread and the test from running the cluster at once
        for cls in actors:
            self.register(cls)

    def register(self, cls: _ActorClass, /, **given: Any) -> _ActorClass:
        """Host an actor class on every node.

        Args:
            given: the arguments of the class's constructor.

        Raises:
            ConfigurationError: the first call has already started the nodes.
        """
        if self._cluster.hosts:
            raise ConfigurationError("the nodes run already: register actors before the first call")
        self._cluster.registry.register(cls, **given)
        return cls

    def _way(self) -> ActorCaller:
        return self._client

    def play(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Run the coroutine `work` and the cluster's nodes in virtual time, and return the coroutine's result.

        The nodes start when `work` first calls an actor. `play` can be called only once for each cluster.
        """
        if self._has_played:
            raise ConfigurationError("`play` can be called only once on a MemoryCluster: create a new cluster")
        self._has_played = self._is_playing = True
        self._waited = 0.0  # real seconds since the last jump
        self._threads = NewThreads(lambda loop: isinstance(loop, Process) and loop.world is self._world)
        self._take_launches()
        with repeatable(self._world):
            try:
                return self._watch(self._client.process.create_task(work, name="test"))
            finally:
                self._clean_up()

    def _take_launches(self) -> None:
        local_nodes.add(self._client, self._cluster.registry.__contains__, is_in_memory=True, blocking=self.blocking)

    def _clean_up(self) -> None:
        local_nodes.discard(self._client)
        self._is_playing = False
        self._world.clean_up()
        for member in self._cluster.members:
            if hasattr(member, "system"):  # it has started
                member.wiring.hosting.threads.close()

    def _watch(self, task: asyncio.Task[_Result]) -> _Result:
        while not task.done():
            self._wait_for_threads()
            self._world.advance()
            if self._world.now > _LONGEST:
                raise Deadlock(f"the test has not ended after {_LONGEST / 3600:g} virtual hours")
        return task.result()

    def _wait_for_threads(self) -> None:
        """While threads work, wait in real time before the virtual clock jumps ahead, as `VirtualTimeLoop` does."""
        if not (jump := self._world.until_next) and self._cluster.hosts:
            return
        is_blocking = any(one.process.runs and has_working_threads(one.process) for one in self._cluster.members)
        while True:
            is_working = is_blocking or self._threads.do_work()
            if self._take_calls_of_threads():
                return
            if not is_working or self._waited >= (jump or math.inf):
                break
            time.sleep(POLL)
            self._waited += POLL
        self._waited = 0.0

    def _take_calls_of_threads(self) -> bool:
        """Schedule each simulated process that another thread has posted work to. Return whether there was any."""
        processes = [self._client.process, *(member.process for member in self._cluster.hosts.values())]
        called = [one for one in processes if one.runs and one.ready]
        for process in called:
            process.notice()
        return bool(called)

    def blocking(self) -> BlockingClient:
        """Return a BlockingClient that calls this cluster. Pass it to synchronous code in place of a real client."""
        return blocking_client(self, partial(OnLoop, self._loop_of_test))

    def _loop_of_test(self) -> asyncio.AbstractEventLoop:
        if not self._is_playing:
            self._ensure_started()
        return self._client.process

    # ------------------------------------------------------------ real time

    @contextmanager
    def _on_demand(self) -> Iterator[None]:
        """Within the block, start the nodes as soon as the test first calls an actor. Stop the nodes on exit.

        The nodes run in real time, unless the test runs inside `play`. In that case they run in virtual time.
        """
        self._may_start = True
        self._take_launches()
        try:
            yield
        finally:
            self._may_start = self._is_playing = False
            if self._runner is not None:
                self._runner.join()
            elif not self._has_played:
                self._clean_up()

    def _run_in_real_time(self) -> None:
        began = time.monotonic()
        while self._is_playing:
            with self._lock:
                self._take_calls_of_threads()
                if is_due := self._world.now + self._world.until_next <= time.monotonic() - began:
                    is_due = self._world.advance()
            if not is_due:
                time.sleep(POLL)
        self._clean_up()

    # ------------------------------------------------------------ faults

    def _ensure_started(self) -> None:
        with self._lock:
            if self._may_start and not self._has_played:
                self._has_played = self._is_playing = True
                self._runner = start_thread(self._run_in_real_time, "memory cluster")
            if not self._is_playing:
                raise ConfigurationError("nothing runs: call actors in a test with @virtual_time that has the cluster")
            if not self._cluster.hosts:
                for name in self._cluster.nodes:
                    self._cluster.start(name, lags=False)

    def kill(self, name: str) -> None:
        """Kill a node, as `kill -9` does. Its log stays on its disk."""
        with self._lock:
            self._cluster.kill(self._member(name))

    def restart(self, name: str, *, actors: Iterable[type | ActorGroup] = ()) -> None:
        """Restart a node, killing it first if it is running.

        Args:
            actors: classes to deploy, as for `MemoryNode.restart`.
        """
        with self._lock:
            self._cluster.deploy(self._member(name).node_id, classes_in(actors))

    def isolate(self, name: str) -> None:
        """Cut a node off from the others, but not from the test."""
        with self._lock:
            network = self._cluster.network
            network.cut(between([self._member(name).node_id.key], network.hosts))
            self._cluster.look_soon()

    def heal(self) -> None:
        """Restore all connections."""
        with self._lock:
            self._cluster.network.heal()
            self._cluster.look_soon()

    def _member(self, name: str) -> Member:
        self._ensure_started()
        member = self._cluster.hosts.get(NodeId(name))
        if member is None:
            raise ConfigurationError(f"there is no node {name!r}, only {', '.join(self._cluster.network.hosts)}")
        return member


class _Client:
    """The client through which a test calls a `MemoryCluster`. It tries the nodes in turn, as `OrbitClient` does."""

    def __init__(self, network: Network[Member], names: Sequence[NodeId], ensure_started: Callable[[], None]) -> None:
        self.process = Process(network.world, "test")
        self._network = network
        self._nodes = itertools.cycle(names)
        self._relays = Relays()
        self._numbers = itertools.count(1)
        self._ensure_started = ensure_started

    def _is_outside(self) -> bool:
        """Return whether the running code is in an event loop that the simulation does not run."""
        return not isinstance(asyncio.get_running_loop(), VirtualTimeLoop)

    async def _inside(self, begin: Callable[[], Awaitable[_Result]]) -> _Result:
        """Run `begin()` in the test's simulated process, and await its result from another event loop."""

        async def wait() -> _Result:
            return await begin()

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(wait(), self.process))

    async def _ask(self, work: Callable[[Attempt, Member], Awaitable[_Result]], timeout: float | None) -> _Result:
        self._ensure_started()
        if self._is_outside():
            return await self._inside(partial(self._ask, work, timeout))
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
        """Call a method of an actor through any node, and return its result. See `ActorCaller`."""
        scope = current_scope.get()
        if scope is not None and isinstance(node := scope.run.owner, ActorSystem):  # a transaction runs on its node
            return await scope.in_loop(node.invoke(reference, method, args, timeout=timeout, keyed_id=keyed_id))
        text, name = render_arguments(args), keyed_id or f"test-cluster-{next(self._numbers)}"

        async def call(attempt: Attempt, member: Member) -> Json:
            attempt = attempt or (Attempt.KEYED if keyed_id else Attempt.FIRST)
            request = InvocationRequest(reference, method, text, call_id=name, attempt=attempt)
            return parse_result(await call_actor(member, request, 0, _PATIENCE if timeout is None else timeout))

        return await self._ask(call, timeout)

    def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """Raise NotImplementedError: a `MemoryCluster` cannot call the streaming methods of actors."""
        raise NotImplementedError("a MemoryCluster has no streams: test them on a MemoryNode")

    def _subscribe(self, topic: Topic) -> AsyncGenerator[Sequence[Update], None]:
        """Subscribe to a topic through any node, and yield batches of updates. See `ActorCaller`."""
        if (scope := current_scope.get()) is not None:
            refuse_stream(scope.run.owner, topic.actor, topic.method or "events")
        self._ensure_started()
        attempt = subscribe_at_any(self._network, self, self._nodes, self._relays, topic)
        return self._from_inside(attempt) if self._is_outside() else attempt

    async def _from_inside(
        self, batches: AsyncGenerator[Sequence[Update], None]
    ) -> AsyncGenerator[Sequence[Update], None]:
        """Yield the items of `batches` to a caller whose event loop is outside the simulation.

        The generator `batches` itself runs inside the simulation, in the process that stands for the test. This method
        does not close it. That process's event loop closes it once nothing refers to it any more.
        """
        while (updates := await self._inside(lambda: anext(batches, None))) is not None:
            # Not the `Batch` itself: through its inbox, the cluster's thread would set a future of the caller's loop.
            yield list(updates)

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        """Run a function as a transaction on any node, and return its result. See `ActorCaller`."""
        name = id or f"test-{next(self._numbers)}"
        if id is None:  # a repeat must find its commit, even if the function has changed its arguments
            function, args = _without_arguments(function, args), ()

        async def run(_: Attempt, member: Member) -> tuple[_Result | None, Exception | None]:
            try:
                return await member.system.run_transaction(function, args, id=name, timeout=timeout), None
            except Exception as error:  # the function's own errors reach the caller
                if isinstance(error, OrbitError) and not (isinstance(error, InvocationFailed) or is_listed(error)):
                    error.peer = None
                    raise
                return None, error

        result, error = await self._ask(run, timeout)
        if error is not None:
            raise error
        return cast(_Result, result)

    async def outcome(self, id: str) -> Outcome:
        """Ask any node for the outcome of the transaction with this id. See `ActorCaller`."""
        return await self._ask(lambda _, member: member.system.outcome(id), None)

    async def _query(self, question: Asked, *, timeout: float | None = None) -> Any:
        """Run a query on any node, and return its answer. See `Finder`."""
        if (scope := current_scope.get()) is not None:
            refuse_query(scope.run.owner)
        return await self._ask(lambda _, member: member.system._query(question, timeout=timeout), timeout)


def _without_arguments(
    function: Callable[..., Awaitable[_Result]], args: Sequence[object]
) -> Callable[[], Awaitable[_Result]]:
    @wraps(function)  # its annotation says how the result travels
    def call() -> Awaitable[_Result]:
        return function(*args)

    return call
