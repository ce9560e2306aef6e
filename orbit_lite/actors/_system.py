"""ActorSystem: the actors of one node, and the route to all others.

A call for an actor that is active here runs in its `Cell` at once. For any other call, `Locator` finds the place: a new
cell here, or another node, to which the Invoker sends the call.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import dataclasses
import itertools
import logging
import random
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Coroutine, Iterator, Sequence
from contextlib import aclosing
from functools import cached_property, partial
from time import monotonic
from types import TracebackType
from typing import Any, Self, TypeVar

from orbit_lite.actors._fairness import Fairness
from orbit_lite.actors._home_loop import HomeLoop
from orbit_lite.actors._locator import Locator
from orbit_lite.actors._ownership import Ownership
from orbit_lite.actors._probation import Probation
from orbit_lite.actors._threads import Threads
from orbit_lite.actors.actor_config import ActorConfig
from orbit_lite.actors.at_once import AtOnce
from orbit_lite.actors.calls import ActorCall, Stage, call_ids, current_call
from orbit_lite.actors.cell import Cell
from orbit_lite.actors.failures import failure_kind
from orbit_lite.actors.in_flight import InFlight, Passing
from orbit_lite.actors.population import Population
from orbit_lite.actors.ports import OtherNodes
from orbit_lite.actors.reference import ActorRef
from orbit_lite.actors.registry import ActorRegistry
from orbit_lite.actors.routing import Forward, Moved, refuse_repeat
from orbit_lite.actors.transactions._deadlocks import DeadlockDetector
from orbit_lite.actors.transactions._enlistment import transact_in
from orbit_lite.actors.transactions.driver import RemoteRun, Transactions
from orbit_lite.actors.transactions.ports import OtherCoordinators
from orbit_lite.actors.transactions.running import run_nested
from orbit_lite.actors.values import values_of
from orbit_lite.actors.views import ActorsDrained, ActorView
from orbit_lite.backoff import FAILOVER, Backoff
from orbit_lite.durable._scope import Scope, current_scope, refuse_stream, scope_of
from orbit_lite.durable._turns import current_turn
from orbit_lite.errors import (
    ConfigurationError,
    DeadlockError,
    DrainingError,
    Executed,
    LeaseExpired,
    LoadShed,
    OrbitError,
    OverloadedError,
    StorageError,
    TimeoutError,
    TransactionAborted,
    quote,
)
from orbit_lite.fast import FAST
from orbit_lite.model import (
    ANSWERS_KEPT,
    AddressableReference,
    Attempt,
    Held,
    Homes,
    InvocationReason,
    InvocationRequest,
    Json,
    JsonText,
    Key,
    NodeId,
    Outcome,
    PassOn,
    Records,
    Sink,
    TransactionContext,
)
from orbit_lite.model._limits import STREAM_GRACE
from orbit_lite.model.records import delivery_of
from orbit_lite.telemetry import OTHER_METHOD, CallStats, Sample
from orbit_lite.values._arguments import hold_arguments, json_copy, parse_result, render_arguments, render_json

__all__ = ["ActorSystem"]

_log = logging.getLogger("orbit_lite.actors")

_Result = TypeVar("_Result")

#: Retries when the actor's node is shutting down or gone. By default they take a few seconds, in which a
#: restarting node hands off its actors. Calls that may have run, and calls to durable actors, are retried until their
#: deadline: the cluster finds a new home when a dead node's lease expires. So are calls that a failed store refuses.
_RETRIES = 6
#: Before the only retry of a call in a transaction.
_PAUSE = Backoff(0.05, low=0.5, high=1.0)
#: Arguments above this size count twice while the message that brought them is kept, too.
_LARGE = 4_096


class ActorSystem:
    """Runs the actors of one node; implements InvocationHandler for peers and ActorCaller for the node's own program.

    registry: types hosted here; more may be registered at any time. invoker: calls other nodes. directory: says where
    each actor lives. records: keep the state of durable actors; None: this node hosts none, and runs no transactions.
    coordinators: reaches the transactions of other nodes; None: there are no other nodes. backoff: between the attempts
    of a call to another node; None: no retries. idempotent: the methods, as `/Type/method`, that are retried even if
    they may have run.

    deadlocks: finds calls that wait for each other. `start` begins the sweep for idle actors, `drain` and `close`
    end the system; or use `async with`.

    A node with shards has subclasses. They extend `_call` and `_note_forward`, read `_cells`, `_ownership` and
    `_in_flight`, refuse calls by `_is_draining` and `_draining`, and wait for the others by `_quiet`.
    """

    def __init__(
        self,
        node_id: NodeId,
        *,
        registry: ActorRegistry,
        invoker: OtherNodes,
        directory: Homes,
        records: Records | None = None,
        coordinators: OtherCoordinators | None = None,
        config: ActorConfig | None = None,
        backoff: Backoff | None = FAILOVER,
        idempotent: Container[str] = (),
    ) -> None:
        self.node_id = node_id
        self.registry = registry
        self.config = config or ActorConfig()
        self._invoker = invoker
        self._backoff = backoff
        self._moved = asyncio.Event()
        self._idempotent = idempotent
        self._ownership = Ownership(node_id, directory)
        self._in_flight = InFlight(self.config.call_memory_bytes)
        self._transactions = (
            None
            if records is None
            else Transactions(
                node_id, records, coordinators, owner=self, call=self._call_in_transaction, spawn=self._spawn
            )
        )
        locks = None if self._transactions is None else self._transactions.locks
        self._cells: dict[AddressableReference, Cell] = {}
        #: Detects deadlocks between calls.
        self.deadlocks = DeadlockDetector(
            node_id, self._cells, self._in_flight, coordinators, wound=self._wound, spawn=self._spawn
        )
        self._population = Population(
            node_id,
            self,
            self.config,
            self._in_flight,
            self._ownership,
            registry=registry,
            cells=self._cells,
            records=records,
            locks=locks,
            deadlocks=self.deadlocks,
        )
        self._locator = Locator(node_id, registry, self._ownership, self._population, self._in_flight)
        self._streams_cut = 0
        self._ids = call_ids()
        self._home: HomeLoop | None = None
        self._sweeper: asyncio.Task[None] | None = None
        self._is_draining = False
        self._gate: asyncio.Event | None = None
        #: The calls that `handle` has served, as `Type.method`, even those for other nodes.
        self.stats = CallStats()
        self._fairness = Fairness()
        self._probation: Probation | None = None  # a node's `Hosting` sets it
        self._threads = Threads(self.config.blocking_threads)  # `blocking` finds them through the owner of its call
        self._at_once = AtOnce(self, self.stats)

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        """The running loop, cached because each call needs it and a lookup costs a system call."""
        return asyncio.get_running_loop()

    # ------------------------------------------------------------ calling

    def ref(self, addressable_type: str, key: Key | str | int | None = None) -> ActorRef:
        """Return a reference to any actor of the cluster; see `Key.of` for plain keys."""
        return ActorRef(self, AddressableReference.of(addressable_type, key))

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor, here or on another node. See `ActorCaller`."""
        if (home := self._home) is not None and home.is_elsewhere():
            limit = self._time_limit(reference.addressable_type) if timeout is None else timeout
            return await home.run(partial(self.invoke, reference, method, args, timeout=timeout), limit)
        if current_scope.get() is not None and (scope := scope_of(self)) is not None:
            return await self._fairness.after(scope.invoke(reference, method, args, timeout), self._loop)
        cell = self._cells.get(reference)
        call = self._call(cell, reference, method, hold_arguments(args), timeout)
        failures, doubt = 0, None
        found: Cell | Forward | None = None
        began, may_yield = monotonic(), True
        try:
            if (origin := current_call.get()) is not None and origin.hold is not None:
                await origin.hold(call)
                cell = self._cells.get(reference)  # the earlier one may have closed meanwhile
            while True:
                if cell is None or not cell.may_run():
                    found = None
                    try:
                        known = None if failures else self._locator.known_way(call, 0)
                        found = known or await self._locator.seek(call, 0)
                        if isinstance(found, Forward):
                            return await self._invoke_there(call, args, found.node_id)
                        cell = found
                    except OrbitError as error:
                        if not _follows_actor(call, error) and found is None and doubt is None:
                            raise
                        doubt = await self._put_off(call, error, doubt, failures)
                        cell, failures = None, failures + 1
                        continue
                if self._is_draining and ((caller := current_call.get()) is None or caller.is_over):
                    raise self._draining()
                try:
                    if call.attempt:
                        result = await self._repeat(cell, call, partial(cell.run, call, json_copy))
                    else:
                        result = await cell.run(call, json_copy)
                    break
                except Moved:
                    cell = None
                except (LeaseExpired, StorageError) as error:
                    if not _follows_actor(call, error):
                        raise
                    await self._put_off(call, error, doubt, failures)
                    cell, failures = None, failures + 1
            self.stats.method(f"{reference.addressable_type}.{method}").latency.record(monotonic() - began)
            return result
        except BaseException as error:
            may_yield = isinstance(error, Exception)
            if failure := failure_kind(error, is_away=isinstance(found, Forward)):
                self._count(reference.addressable_type, method, failure, began)
            if doubt is not None and isinstance(error, OrbitError) and error.executed is Executed.NO:
                raise doubt from error
            raise
        finally:
            self._in_flight.remove(call)
            if may_yield and self._fairness.is_due(self._loop):
                await asyncio.sleep(0)

    async def _invoke_there(self, call: ActorCall, args: Sequence[Json], node_id: NodeId) -> Json:
        call.id = call.identify() or next(self._ids)
        arguments = render_arguments(args)
        request = InvocationRequest(call.reference, call.method, arguments, call_id=call.id, attempt=call.attempt)
        return parse_result(await self._forward(call, request, node_id, 0), peer=str(node_id), method=call.method)

    async def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        """Call a method that is an async generator, here or on another node. See `ActorCaller`."""
        if (home := self._home) is not None and home.is_elsewhere():
            raise home.refusal("a node streams only to its own event loop")
        refuse_stream(self, reference, method)
        call = self._call(self._cells.get(reference), reference, method, hold_arguments(args), timeout)
        # In a task of its own, so that the time limit ends the method even while nobody asks for the next value.
        async with aclosing(values_of(partial(self._produce, call, args))) as values:
            async for value in values:
                yield value

    async def _produce(self, call: ActorCall, args: Sequence[Json], sink: Callable[[Json], Awaitable[None]]) -> None:
        try:
            if (origin := current_call.get()) is not None and origin.hold is not None:
                await origin.hold(call)
            for failures in itertools.count():
                try:
                    return await self._produce_once(call, args, sink)
                except OrbitError as error:
                    is_refused = call.stage is Stage.SEEKING and error.executed is Executed.NO
                    if not _follows_actor(call, error) and not (is_refused and call.away is not None):
                        raise
                    await self._put_off(call, error, None, failures)
        finally:
            self._in_flight.remove(call)

    async def _produce_once(
        self, call: ActorCall, args: Sequence[Json], sink: Callable[[Json], Awaitable[None]]
    ) -> None:
        while not isinstance(found := await self._locator.seek(call, 0), Forward):
            if self._is_draining and call.parent is None:
                raise self._draining()
            with contextlib.suppress(Moved):
                await found.run(call, json_copy, sink)
                return
        request = InvocationRequest(call.reference, call.method, render_arguments(args))
        timeout = self._hand_on(call, found.node_id)
        async with aclosing(self._invoker.stream(found.node_id, request, timeout=timeout)) as texts:
            async for text in texts:
                call.stage = Stage.RUNNING
                await sink(parse_result(text, peer=str(found.node_id), method=call.method))

    async def handle(
        self,
        request: InvocationRequest,
        *,
        source: NodeId | None,
        attempts: int = 0,
        timeout: float | None = None,
        pass_on: PassOn | None = None,
        sink: Sink | None = None,
    ) -> JsonText:
        """Serve a peer's or client's call: run it, or forward it. See `InvocationHandler`.

        Arguments and results stay text here: the actor's node parses the arguments when the call has its turn.
        """
        if self._gate is not None and request.transaction is None:
            await self._gate.wait()
        call, found, failure, began = None, None, "", monotonic()
        try:
            if self._is_draining and request.transaction is None and source is not self.node_id:
                raise self._draining()
            cell = self._cells.get(request.reference)
            call = self._call(cell, request.reference, request.method, request.arguments, timeout)
            call.transaction = request.transaction
            if request.call_id:
                call.id = request.call_id
            if request.attempt:
                call.attempt = request.attempt
                # For a recorded call, which any actor may get twice, it says that an attempt was lost.
                if call.attempt is Attempt.IF_DURABLE and self._keeps_state(call) is False and not delivery_of(call.id):
                    raise refuse_repeat(call.reference, call.method)
            if pass_on is not None and len(request.arguments) > _LARGE:
                self._in_flight.grow(call, len(request.arguments))  # the message that brought them is kept, too
            while True:
                if cell is None or not cell.may_run():
                    found = self._locator.known_way(call, attempts) or await self._locator.seek_in_time(call, attempts)
                    if isinstance(found, Forward):
                        if pass_on is not None:
                            return await pass_on(found.node_id, found.attempts, self._hand_on(call, found.node_id))
                        rerouted = dataclasses.replace(request, reason=InvocationReason.REROUTED)
                        return await self._forward(call, rerouted, found.node_id, found.attempts)
                    cell = found
                try:
                    if request.attempt and request.transaction is not None:
                        return await self._repeat(cell, call, partial(self._take_part, cell, call, request.transaction))
                    if request.attempt:
                        return await self._repeat(cell, call, partial(cell.run, call, render_json, sink))
                    if request.transaction is not None:
                        return await self._take_part(cell, call, request.transaction)
                    return await cell.run(call, render_json, sink)
                except Moved:
                    cell, attempts = None, min(attempts, 1)  # it reached its actor, so this is no routing loop
                    if call.attempt > request.attempt:  # its method began here, and yielded to a transaction
                        request, pass_on = dataclasses.replace(request, attempt=call.attempt), None
        except BaseException as error:
            failure = failure_kind(error, is_away=isinstance(found, Forward))
            if call is not None and call.has_counted and isinstance(error, OrbitError) and delivery_of(call.id):
                _log.warning("the recorded call %s has committed a transaction, so it is not retried: %s", call, error)
                return "null"
            raise
        finally:
            if call is not None:
                self._in_flight.remove(call)
            if failure or not isinstance(found, Forward):
                self._count(request.reference.addressable_type, request.method, failure, began)

    async def _repeat(self, cell: Cell, call: ActorCall, run: Callable[[], Coroutine[Any, Any, _Result]]) -> _Result:
        """Run a call of which an earlier attempt may have run, and may have ended its node; see `Probation`."""
        if (probation := self._probation) is None or not probation.is_due(call, cell):
            return await run()
        try:
            await probation.admit(call)
            if self._cells.get(cell.reference) is not cell or not cell.may_run():
                raise Moved(f"{quote(str(cell.reference))} has left meanwhile")
            return await probation.watch(call, cell, run())
        finally:
            probation.end(call)
            cell.close_unused()

    def run_at_once(self, reference: AddressableReference, method: str, arguments: JsonText) -> str | None:
        """Serve a call in one step; see `PassingHandler` and `at_once`. Raises as `handle`."""
        cell = self._cells.get(reference)
        if cell is None or self._is_draining or self._gate is not None:
            return None
        return self._at_once.run(cell, method, arguments)

    def pass_on_at_once(
        self, reference: AddressableReference, method: str, call_id: str, timeout: float | None, pass_on: PassOn
    ) -> Awaitable[JsonText] | None:
        """Forward a call whose actor is known to live elsewhere; see `PassingHandler`."""
        if not FAST or self._is_draining or self._gate is not None or current_call.get() is not None:
            return None
        if reference in self._cells or (home := self._locator.other_home(reference)) is None:
            return None
        if (call := self._in_flight.pass_on(call_id, home)) is None:
            return None
        self._note_forward(reference, method, home)
        limit = self._time_limit(reference.addressable_type) if timeout is None else timeout
        return self._leave(call, reference, method, pass_on, limit)

    async def _leave(
        self, call: Passing, reference: AddressableReference, method: str, pass_on: PassOn, timeout: float
    ) -> JsonText:
        """Forward a call, and wait for its answer."""
        began = monotonic()
        try:
            return await pass_on(call.away, 1, timeout)
        except BaseException as error:
            if failure := failure_kind(error, is_away=True):
                self._count(reference.addressable_type, method, failure, began)
            raise
        finally:
            self._in_flight.passed(call)

    def _count(self, addressable_type: str, method: str, failure: str, began: float) -> None:
        """Count a call that was served. failure: the error's code, or nothing."""
        name = f"{addressable_type}.{method}"
        if not failure:
            self.stats.method(name).latency.record(monotonic() - began)
            return
        if name not in self.stats.methods:  # peers may call any name, and each counted name takes memory
            actor_type = self.registry.get(addressable_type)
            if actor_type is None or method not in actor_type.methods:
                name = OTHER_METHOD
        self.stats.method(name).failed(failure, monotonic() - began)

    def hold(self) -> None:
        """Block new calls to `handle` until `let_in`. Transactions continue."""
        self._gate = asyncio.Event()

    def let_in(self) -> None:
        """Release the blocked calls. A second call has no effect."""
        gate, self._gate = self._gate, None
        if gate is not None:
            gate.set()

    def _call(
        self,
        cell: Cell | None,
        reference: AddressableReference,
        method: str,
        arguments: JsonText | tuple[Json, ...],
        timeout: float | None,
    ) -> ActorCall:
        """Create a call and count it; `InFlight.remove` must follow. Its deadline is not later than its caller's."""
        limit = timeout
        if limit is None:
            limit = self._time_limit(reference.addressable_type) if cell is None else cell.time_limit
        now = self._loop.time()
        deadline = now + limit
        caller = parent = current_call.get()
        if parent is not None:
            if parent.task is not asyncio.current_task(self._loop) and not parent.is_own_thread():
                parent = None  # a task that the method started: the method may not wait for it, or has ended
            elif parent.deadline < deadline:
                deadline = parent.deadline
        if deadline <= now:
            raise TimeoutError(f"{quote(method)} on {quote(str(reference))}: no time was left", executed=Executed.NO)
        if isinstance(arguments, tuple):
            size = sum([len(argument) for argument in arguments if isinstance(argument, str)])
        else:
            size = len(arguments)
        call = ActorCall(self, reference, method, parent, size)
        call.deadline, call.arguments = deadline, arguments
        call.loop = self._loop
        if caller is not None and not caller.is_over:
            call.caller = caller
        self._in_flight.add(call)
        return call

    def _time_limit(self, addressable_type: str) -> float:
        actor_type = self.registry.get(addressable_type)
        return self.config.invocation_timeout if actor_type is None else actor_type.invocation_timeout(self.config)

    async def _forward(self, call: ActorCall, request: InvocationRequest, node_id: NodeId, attempts: int) -> JsonText:
        timeout = self._hand_on(call, node_id)
        if request.transaction is not None:
            self.transactions.note_sent(request.transaction, node_id)
            return await self.transactions.others.take_part(node_id, request, attempts=attempts, timeout=timeout)
        return await self._invoker.invoke(node_id, request, attempts=attempts, timeout=timeout)

    async def _put_off(
        self, call: ActorCall, error: OrbitError, doubt: OrbitError | None, failures: int
    ) -> OrbitError | None:
        """Wait until the cluster may have found another home for an actor whose node did not answer the call.

        doubt: the first error after which the call may have run; then only a durable actor or an idempotent method
        gets a retry. Returns it. Raises the error if another attempt is useless.
        """
        if self._backoff is None:
            raise error
        now = asyncio.get_running_loop().time()
        if doubt is None and error.executed is not Executed.NO:
            is_idempotent = f"/{call.reference.addressable_type}/{call.method}" in self._idempotent
            doubt, call.attempt = error, Attempt.AGAIN if is_idempotent else Attempt.IF_DURABLE
            call.deadline = min(call.deadline, now + ANSWERS_KEPT / 2)
        pause = self._backoff.after(failures + 1, random.random())
        keeps_state = self._keeps_state(call)
        if doubt is None:
            is_over = failures >= _RETRIES and not keeps_state and not isinstance(error, StorageError)
        else:
            is_over = call.attempt is Attempt.IF_DURABLE and keeps_state is False
        is_useless = is_over or isinstance(error, OverloadedError | DeadlockError)
        is_shed = isinstance(error, LoadShed) and error.executed is Executed.NO  # the concurrency limit paces retries
        if not error.retryable or (is_useless and not is_shed) or now + pause >= call.deadline:
            raise error
        _log.debug("= %s is tried again in %.2f s: %s", call, pause, error)
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(pause):
                await self._moved.wait()
        self._in_flight.take_back(call)
        return doubt

    def _retry_now(self) -> None:
        """End the pauses of calls whose node did not answer: a node is gone, so its actors can get new homes."""
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()

    def _keeps_state(self, call: ActorCall) -> bool | None:
        """Return whether the actor keeps state; None if its type is not known here."""
        actor_type = self.registry.get(call.reference.addressable_type)
        return None if actor_type is None else actor_type.state is not None

    def _hand_on(self, call: ActorCall, node_id: NodeId) -> float:
        """Hand the call to another node. Return the seconds that it has left."""
        self._in_flight.hand_over(call, node_id)
        self._note_forward(call.reference, call.method, node_id)
        return call.deadline - self._loop.time()

    def _note_forward(self, reference: AddressableReference, method: str, node_id: NodeId) -> None:
        if _log.isEnabledFor(logging.DEBUG):
            _log.debug("> %s.%s to %s", quote(str(reference)), quote(method), node_id, extra={"node": str(node_id)})

    def _draining(self) -> DrainingError:
        return DrainingError(f"node {self.node_id} is shutting down and takes no new calls")

    # ------------------------------------------------------------ transactions

    @property
    def transactions(self) -> Transactions:
        """The transactions that begin here, and those that hold actors here. Raises ConfigurationError."""
        if self._transactions is None:
            raise ConfigurationError(f"node {self.node_id} has no transactions: it keeps no records")
        return self._transactions

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        """Run a function as a transaction. See `ActorCaller`."""
        if (home := self._home) is not None and home.is_elsewhere():
            limit = self.config.invocation_timeout if timeout is None else timeout
            return await home.run(partial(self.run_transaction, function, args, id=id, timeout=timeout), limit)
        if (scope := scope_of(self)) is not None:
            return await run_nested(scope, function, args, id=id, timeout=timeout)
        call = current_call.get()
        if self._is_draining and (call is None or call.is_over):
            raise self._draining()
        timeout = self.config.invocation_timeout if timeout is None else timeout
        if (turn := current_turn.get()) is not None and turn.call is call and turn.call.owner is self:
            return await transact_in(turn, self.transactions, function, args, id=id, timeout=timeout)
        return await self.transactions.transact(function, args, transaction=id, timeout=timeout)

    async def outcome(self, id: str) -> Outcome:
        """Return how a transaction ended. See `ActorCaller`."""
        if (home := self._home) is not None and home.is_elsewhere():
            return await home.run(partial(self.outcome, id), self.config.invocation_timeout)
        return await self.transactions.outcome(id)

    async def _call_in_transaction(self, request: InvocationRequest, timeout: float | None) -> JsonText:
        """Make a call of a transaction that this node coordinates; see `transactions.driver.Call`."""
        limit = self._time_limit(request.reference.addressable_type) if timeout is None else timeout
        deadline = asyncio.get_running_loop().time() + limit
        request = InvocationRequest(
            request.reference,
            request.method,
            request.arguments,
            transaction=request.transaction,
            call_id=next(self._ids),
            attempt=Attempt.AGAIN if self.transactions.is_late(request.transaction) else Attempt.FIRST,
        )
        failures, retries = 0, 0 if self._backoff is None else 1
        while True:
            try:
                left = deadline - asyncio.get_running_loop().time()
                return await self.handle(request, source=None, timeout=left)
            except OrbitError as error:
                failures += 1
                pause = _PAUSE.after(failures, random.random())
                # Retry only once: the transaction holds other actors meanwhile. It reruns after releasing them.
                may_return = error.retryable and error.executed is Executed.NO and failures <= retries
                if not may_return or isinstance(error, OverloadedError | DeadlockError | TransactionAborted):
                    raise
                if asyncio.get_running_loop().time() + pause >= deadline:
                    raise
            await asyncio.sleep(pause)

    async def _take_part(self, cell: Cell, call: ActorCall, transaction: TransactionContext) -> JsonText:
        """Run a call of a transaction in its cell. The calls that the method makes belong to the transaction, too."""
        call.caller = None
        run = self.transactions.join(transaction)
        scope = Scope(run)
        token, has_returned = current_scope.set(scope), False
        try:
            try:
                result = await cell.take_part(call)
                has_returned = True
            finally:
                scope.end_method(has_returned=has_returned)
                current_scope.reset(token)
                self.transactions.release_late(transaction)
        except asyncio.CancelledError:
            if isinstance(run, RemoteRun):  # no reply tells the coordinator of the lock
                self.transactions.locks.ask_now(transaction)
            raise
        except OrbitError as error:
            if isinstance(run, RemoteRun) and run.flaw:
                error.details = tuple(
                    dataclasses.replace(held, flaw=run.flaw) if isinstance(held, Held) else held
                    for held in error.details
                )
            raise
        if isinstance(run, RemoteRun) and run.flaw:
            raise TransactionAborted(run.flaw, retryable=False)
        return result

    async def _wound(self, transaction: TransactionContext) -> None:
        await self.transactions.ask(transaction, wound=True)

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> object:
        return self._population.spawn(work, name)

    # ------------------------------------------------------------ ending actors

    async def start(self) -> None:
        """Start the sweep for idle actors. From now on, calls from other event loops run in this one."""
        self._home = HomeLoop()
        if self._sweeper is None and not self._is_draining:
            self._sweeper = asyncio.create_task(self._sweep(), name=f"sweep actors of {self.node_id}")

    async def _sweep(self) -> None:
        while True:
            await self._population.is_busy.wait()
            await asyncio.sleep(self.config.sweep_interval)
            try:
                await self.deactivate_idle()
                await self._population.release_late()
            except Exception:  # noqa: BLE001  (a defect of ours: log it, the next sweep may succeed)
                _log.exception("the sweep for idle actors failed; the next one follows")

    async def deactivate_idle(self, *, now: float | None = None) -> int:
        """Deactivate the actors whose idle timeout has passed, and idle actors that belong to another node now.

        now: the loop time, by which idleness is measured. Returns how many there were.
        """
        moment = asyncio.get_running_loop().time() if now is None else now
        return await self._population.retire_where(lambda cell: self._is_due(cell, moment))

    def _is_due(self, cell: Cell, now: float) -> bool:
        limit = cell.actor_type.idle_timeout(self.config)
        if limit is not None and now - cell.last_used >= limit:
            return True
        return self._is_elsewhere(cell)

    def _is_elsewhere(self, cell: Cell) -> bool:
        """Return whether the actor belongs to another node now. `give_way` ends actors that have an epoch."""
        return not cell.epoch and not cell.may_run()

    async def move_out(self) -> int:
        """End the actors that belong to another node now, each as soon as its calls are done. Return how many."""
        return await self._population.leave_where(self._is_elsewhere)

    async def move(self, references: Sequence[AddressableReference]) -> int:
        """Give up these actors, so that their next calls place them anew; see `Population.move`."""
        return await self._population.move(references)

    async def reactivate(self, references: Sequence[AddressableReference]) -> None:
        """Let these actors read their saved state again at their next call; see `Population.reactivate`."""
        await self._population.reactivate(references)

    async def references(self, addressable_type: str) -> list[AddressableReference]:
        """Return the actors of a type that are active on this node."""
        return [reference for reference in self._cells if reference.addressable_type == addressable_type]

    async def make_room(self) -> int:
        """Deactivate some idle actors, least recently used first, to make room for others."""
        return await self._population.thin_out()

    async def leave(self, timeout: float) -> None:
        """End all actors, each when its calls are done; wait at most `timeout` seconds. New calls restart them."""
        with contextlib.suppress(builtins.TimeoutError):
            async with asyncio.timeout(timeout):
                while self._population.cells:
                    await self._population.leave_where(lambda _: True)

    async def give_way(self, limit: float = 0.0) -> int:
        """End the actors that this node may not run any more; see `Population.give_way`."""
        return await self._population.give_way(limit)

    async def drain(self, timeout: float) -> ActorsDrained:
        """Refuse new calls, give in-flight calls `timeout` seconds, cut off the rest, and deactivate all actors.

        New calls fail with DrainingError; calls from running methods are still served. `on_deactivate` has its own time
        limit in addition. Streams are cut off after two seconds.
        """
        self._is_draining = self._population.keeps_homes = True
        sweeper, self._sweeper = self._sweeper, None
        if sweeper is not None:
            sweeper.cancel()
            await asyncio.wait([sweeper])
        before = self._in_flight.ended
        await self._quiet(timeout)
        cut = sum(call.cut("the node is shutting down") for call in self._in_flight)
        patience = self._loop.time() + self.config.deactivation_timeout
        if cut:
            _log.warning("%d actor calls cut off after a drain of %g s", cut, timeout)
            await self._in_flight.quiet(self.config.deactivation_timeout)
        await self._threads.quiet(patience - self._loop.time())
        deactivated = await self._population.retire_all()
        self._threads.close()
        for stuck in self._in_flight:
            _log.error("%s was cut off and does not end", stuck)
        self._in_flight.close()
        self.deadlocks.close()
        if self._transactions is not None:
            self._transactions.locks.close()
        finished = self._in_flight.ended - before + len(self._in_flight) - cut
        streams, self._streams_cut = self._streams_cut, 0
        return ActorsDrained(max(0, finished - streams), cut + streams, deactivated)

    async def _quiet(self, timeout: float) -> None:
        """Wait at most `timeout` seconds for the calls here. Streams need not ever end, so they get only a moment."""
        await self._in_flight.quiet(min(timeout, STREAM_GRACE))
        if timeout <= STREAM_GRACE:
            return
        for call in self._in_flight:
            actor_type = self.registry.get(call.reference.addressable_type)
            method = None if actor_type is None else actor_type.methods.get(call.method)
            if method is not None and method.gives_many and call.caller is None:  # else it is part of another call
                self._streams_cut += call.cut("the node is shutting down")
        await self._in_flight.quiet(timeout - STREAM_GRACE)

    async def close(self) -> None:
        """Stop at once: cut off running calls, deactivate all actors, and wait for every task."""
        await self.drain(0.0)

    # ------------------------------------------------------------ inspection

    @property
    def types(self) -> tuple[str, ...]:
        """Actor types hosted here."""
        return self.registry.types

    @property
    def in_flight(self) -> int:
        """Calls that run or wait here."""
        return len(self._in_flight)

    def count(self, addressable_type: str | None = None) -> int:
        """Return the number of actors active here, of one type or of all."""
        return self._population.count(addressable_type)

    def count_by_type(self) -> dict[str, int]:
        """Return the number of actors active here, by type."""
        return {name: count for name, count in self._population.by_type.items() if count}

    def snapshot(self, addressable_type: str | None = None, limit: int = 100) -> list[ActorView]:
        """Return at most `limit` of the actors active here, in the order of their activation."""
        return self._population.snapshot(addressable_type, limit)

    def view(self, reference: AddressableReference) -> ActorView | None:
        """Return one actor; None: it is not active here."""
        cell = self._cells.get(reference)
        return None if cell is None else self._population.view(cell)

    def samples(self) -> Iterator[Sample]:
        """Yield metrics on served calls, in-flight calls, and the outcomes of transactions coordinated here."""
        yield from self.stats.samples("orbit_actor", "method")
        stages = Counter(call.stage for call in self._in_flight)
        for name, count in self.count_by_type().items():
            yield Sample("orbit_actor_active", count, {"type": name})
        yield Sample("orbit_actor_mailbox_depth", stages[Stage.WAITING])
        yield Sample("orbit_actor_calls_unsaved", stages[Stage.SAVING] + stages[Stage.HELD])
        yield from self._threads.samples()
        if self._transactions is not None:
            yield from self._transactions.samples()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        state = "draining" if self._is_draining else "active"
        return (
            f"<ActorSystem {self.node_id} {state}, {len(self._cells)} actors, {len(self._in_flight)} calls in flight>"
        )


def _follows_actor(call: ActorCall, error: OrbitError) -> bool:
    """Return whether a call has not begun because its actor must leave this node. If so, let it look again."""
    if not isinstance(error, LeaseExpired | StorageError) or call.stage in (Stage.RUNNING, Stage.SAVING):
        return False
    if error.executed is not Executed.NO or not error.retryable:
        return False
    call.ending = call.turn = None
    call.stage, call.task = Stage.SEEKING, None
    return True
