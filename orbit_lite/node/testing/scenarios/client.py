"""The client of a test with `@simulate`. It extends the client of `MemoryCluster` with longer retries and a trace."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

import orbit_lite.testing.simulation  # noqa: F401  # before its submodules, or two importing threads can deadlock
from orbit_lite._base.backoff import FAILOVER
from orbit_lite.actors.model.updates import Topic, Update
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.errors import InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference, Attempt, Json, NodeId
from orbit_lite.model.records import ANSWERS_KEPT
from orbit_lite.model.retries import Caller, Retries
from orbit_lite.node.testing.cluster import _PATIENCE, _Client
from orbit_lite.node.testing.scenarios.trace import Trace, name_of, text_of
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.node.testing.simulation.network import Network

_Result = TypeVar("_Result")

#: Whether the running code is an invariant, whose calls the trace leaves out.
is_checking: ContextVar[bool] = ContextVar("orbit_lite.is_checking", default=False)


class PatientClient(_Client):
    """Makes a test's calls, retries them through faults, and writes them to the trace.

    Args:
        on_call: is called with the name of each call that the test begins.
    """

    def __init__(
        self,
        network: Network[Member],
        names: Sequence[NodeId],
        ensure_started: Callable[[], None],
        trace: Trace,
        on_call: Callable[[str], None],
    ) -> None:
        super().__init__(network, names, ensure_started)
        #: The calls that have no answer yet, without those that only wait for a run.
        self.open = 0
        self._trace = trace
        self._on_call = on_call

    @contextmanager
    def _opened(self, count: int = 1) -> Iterator[None]:
        self.open += count
        try:
            yield
        finally:
            self.open -= count

    async def _ask(self, work: Callable[[Attempt, Member], Awaitable[_Result]], timeout: float | None) -> _Result:
        self._ensure_started()
        clock = asyncio.get_running_loop().time
        # A patient call needs no timer, which would keep time from being skipped: each attempt ends by itself.
        is_patient = timeout is None or timeout >= _PATIENCE
        limit = ANSWERS_KEPT / 2 if timeout is None or is_patient else timeout
        retries = Retries(Caller.CLIENT, FAILOVER, clock() + limit, Attempt.IF_DURABLE)
        while True:
            attempt, began = Attempt.FIRST if retries.doubt is None else Attempt.IF_DURABLE, self.process.ahead
            left = math.inf if is_patient else retries.deadline - clock()
            try:
                with self._opened():
                    return await self._network.call(self, next(self._nodes), partial(work, attempt), timeout=left)
            except InvocationFailed as error:
                raise retries.final(error) from None
            except OrbitError as error:
                retries.deadline += (self.process.ahead - began) * is_patient
                if (pause := retries.after(error, clock(), random.random())) is None:
                    raise retries.final(error) from None
            await asyncio.sleep(pause)

    async def _traced(self, name: str, words: str, call: Awaitable[_Result], *, shows_result: bool = False) -> _Result:
        __tracebackhide__ = True
        if is_checking.get() or current_scope.get() is not None:
            return await call
        self._trace.add("test", words)
        self._on_call(name)
        try:
            result = await call
        except Exception as error:
            self._trace.add("test", f"gets {type(error).__name__} from {name}: {error}")
            raise
        if shows_result and result is not None:
            self._trace.add("test", f"gets {text_of(result)} from {name}")
        return result

    async def invoke(self, reference: AddressableReference, method: str, args: Sequence[Json], **options: Any) -> Json:
        """Call a method of an actor, and write the call to the trace. See `ActorCaller`."""
        __tracebackhide__ = True
        call = super().invoke(reference, method, args, **options)
        method, _, operation = method.partition("$")
        name = f"{name_of(reference)}.{method}"
        if operation == "wait":
            with self._opened(-1):
                return await call
        if operation == "start":
            return await self._traced(name, f"launches {name}({str(args[1])[1:-1]})", call)
        if operation:
            return await self._traced(name, f"calls {operation}() of a run of {name}", call)
        return await self._traced(name, f"calls {name}({', '.join(map(text_of, args))})", call, shows_result=True)

    async def _subscribe(self, topic: Topic) -> AsyncGenerator[Sequence[Update], None]:
        """Subscribe to a topic, and yield batches of its updates.

        Until its first batch arrives, the subscription counts as an unfinished call of the test. While the test has an
        unfinished call, the simulation does not skip idle time, as it otherwise would.
        """
        async with aclosing(super()._subscribe(topic)) as attempt:
            with self._opened():
                updates = await anext(attempt, None)
            while updates is not None:
                yield updates
                updates = await anext(attempt, None)

    async def run_transaction(
        self, function: Callable[..., Awaitable[_Result]], args: Sequence[object], **options: Any
    ) -> _Result:
        """Run a function as a transaction, and write the call to the trace. See `ActorCaller`."""
        __tracebackhide__ = True
        name = f"the transaction {getattr(function, '__name__', '')}"
        call = super().run_transaction(function, args, **options)
        return await self._traced(name, f"runs {name}({', '.join(map(text_of, args))})", call, shows_result=True)
