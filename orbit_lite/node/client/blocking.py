"""`OrbitClient` for synchronous code.

This module has no code for individual operations. The client runs on a `LoopThread`, and `_Bridge.adapt` turns whatever
it returns into a synchronous form: it waits for a coroutine, and wraps an object that has asynchronous methods. Only a
transaction goes the other way: its function is sent back to the waiting thread, and runs there in the transaction's
context.

A transaction whose `timeout` expires is rolled back. Its `def` function cannot be interrupted, so its next call raises.
"""

from __future__ import annotations

import asyncio
import builtins
import inspect
import os
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from contextvars import Context, copy_context
from functools import cache, partial, wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Self, TypeVar, TypeVarTuple, Unpack, cast
from uuid import UUID

from orbit_lite._base.background import create_task
from orbit_lite._base.runtime.futures import settle
from orbit_lite._base.runtime.loop_hooks import reset_after_fork
from orbit_lite.actors import ActorAccess, ActorRef
from orbit_lite.actors.proxy import Proxy
from orbit_lite.actors.transactions.fingerprints import stands_for
from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConnectionLost, Executed, TimeoutError
from orbit_lite.node.client.client import OrbitClient
from orbit_lite.rpc.client.handover import post
from orbit_lite.rpc.client.loop_call import LoopCall
from orbit_lite.rpc.client.loop_thread import LoopThread, refuse_fork

_P = ParamSpec("_P")
_Args = TypeVarTuple("_Args")
_Result = TypeVar("_Result")

_INSTEAD = (
    "use OrbitClient and await its calls, or move the code to a thread, "
    "as FastAPI does with a `def` endpoint and `asyncio.to_thread` with any function"
)


class _Bridge:
    """Runs coroutines for synchronous callers of any thread, on one background event loop per process.

    Args:
        make_thread: returns a new thread for that loop.
    """

    def __init__(self, make_thread: Callable[[], LoopThread]) -> None:
        self._make_thread = make_thread
        self._begin()
        reset_after_fork[self] = _Bridge.leave_to_parent

    def _begin(self) -> None:
        self.thread = self._make_thread()
        self._finalizer = weakref.finalize(self, self.thread.stop)
        self._finalizer.atexit = False  # the program's own exit handlers may still make calls

    def leave_to_parent(self) -> None:
        """In a forked child, replace the parent's loop thread by a new one. A closed client stays closed."""
        was_closed = self.thread.is_closed
        self._begin()  # the old finalizer keeps the parent's loop from being collected, which would run its tasks here
        if was_closed:
            self.thread.stop()

    def wait(self, work: Coroutine[Any, Any, _Result], call: LoopCall[_Result] | None = None) -> _Result:
        """Run a coroutine on the background loop, and block until it returns its result. Ctrl-C cancels it.

        Args:
            call: the call to start, if `work` lets the waiting thread run functions.
        """
        call = call or LoopCall(_closed)
        try:
            try:
                self.thread.ready()
                self.thread.submit(call, lambda: work)
            except Exception:
                work.close()
                raise
            return call.result()
        finally:
            call.cancel()

    def call(self, function: Callable[..., Any], /, *args: Any, **named: Any) -> Any:
        """Call a function of the asynchronous client, and convert its result for synchronous code, as `adapt` does.

        Arguments that are synchronous wrappers are first replaced by the asynchronous objects that they wrap.
        """
        return self.adapt(function(*map(_inner_of, args), **{name: _inner_of(arg) for name, arg in named.items()}))

    def adapt(self, value: Any) -> Any:
        """Return the synchronous form of a value.

        A coroutine is awaited, an asynchronous object or iterator is wrapped, and plain data is returned unchanged.
        """
        if inspect.iscoroutine(value):
            value = self.wait(value)
        if isinstance(value, AsyncIterator):
            return _BlockingIterator(self, value)
        return _Blocking(self, value) if _is_asynchronous(cast(type, type(value))) else value


@cache
def _is_asynchronous(cls: type) -> bool:
    """Return whether a class needs a synchronous wrapper: it is a proxy, or a library class with async methods."""
    if issubclass(cls, Proxy | ActorRef):
        return True
    members = (member for base in cls.__mro__ for member in vars(base).values())
    return cls.__module__.startswith("orbit_lite.") and any(map(inspect.iscoroutinefunction, members))


def _closed() -> ConnectionLost:
    return ConnectionLost("the client was closed during the call", executed=Executed.MAYBE, retryable=False)


def _inner_of(value: Any) -> Any:
    if type(value) is partial and isinstance(value.func, _BlockingMethod):
        return partial(value.func._inner, *value.args, **value.keywords)
    return value._inner if isinstance(value, _Blocking) else value


def _unpacked(ending: list[Any]) -> Any:
    if ending[1] is not None:
        raise ending.pop()  # so that the error and its traceback form no cycle
    return ending[0]


class _Blocking:
    """A synchronous wrapper of an object from `OrbitClient`, such as an actor proxy, a query or a run's handle.

    The wrapper has the same methods, but they block until their result is there, instead of being awaited.
    """

    __slots__ = ("_bridge", "_inner")

    def __init__(self, bridge: _Bridge, inner: Any) -> None:
        self._bridge = bridge
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name, name=name)
        if name == "all" and inspect.isawaitable(self._inner):  # stands for `await query`
            return lambda: self._bridge.wait(_awaited(lambda: self._inner))
        member = getattr(self._inner, name)
        return _BlockingMethod(self._bridge, member) if inspect.isroutine(member) else member

    def __iter__(self) -> Iterator[Any]:
        return _BlockingIterator(self._bridge, aiter(self._inner))

    def __dir__(self) -> list[str]:
        return [name for name in dir(self._inner) if not name.startswith("_")]

    def __eq__(self, other: object) -> bool:
        return self._inner == other._inner if isinstance(other, _Blocking) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._inner)

    def __repr__(self) -> str:
        return f"<blocking {repr(self._inner).removeprefix('<').removesuffix('>')}>"


stands_for.register(_Blocking, lambda value: stands_for(_inner_of(value)))


class _BlockingMethod(_Blocking):
    __slots__ = ()

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        self._bridge.thread.ready()  # or a refusal would leave coroutines that nobody awaits
        return self._bridge.call(self._inner, *args, **named)


class _BlockingIterator(_Blocking):
    """A synchronous iterator over a stream or subscription. Use it from one thread at a time.

    It ends with `close`, at the end of `with`, or when it is garbage collected. It reads nothing ahead, so a
    subscription's `cursor` is that of the last value that the program has taken.
    """

    __slots__ = ("_loop", "_pid")

    def __init__(self, bridge: _Bridge, inner: Any) -> None:
        super().__init__(bridge, inner)
        self._loop: asyncio.AbstractEventLoop | None = None  # set while there is something to close
        self._pid = 0

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return self._bridge.adapt(self._take(self._inner.__anext__))

    def next(self, timeout: Duration) -> Any:
        """Return a subscription's next value.

        Raises TimeoutError if no value comes within `timeout`. The subscription then stays open.
        """
        if inspect.isasyncgen(self._inner):
            raise TypeError("a stream has one time limit for all its values: give it to `actor` or `stream`")
        seconds = seconds_of(timeout, "timeout")
        return self._take(lambda: _next_within(self._inner, seconds))

    def _take(self, begin: Callable[[], Awaitable[Any]]) -> Any:
        try:
            return self._wait(begin)
        except StopAsyncIteration:
            self._loop = None
            raise StopIteration from None

    def _wait(self, begin: Callable[[], Awaitable[Any]]) -> Any:
        self._pid = self._pid or os.getpid()
        refuse_fork(self._pid, "iterator")
        self._loop = self._bridge.thread.ready()
        return self._bridge.wait(_awaited(begin))

    def close(self) -> None:
        """End the iteration, and the call or subscription behind it."""
        if self._pid in (0, os.getpid()) and not self._bridge.thread.is_closed:
            self._wait(partial(_close, self._inner))
        self._loop = None

    def __enter__(self) -> Self:
        if hasattr(self._inner, "__aenter__"):
            self._wait(self._inner.__aenter__)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __del__(self) -> None:
        if (loop := self._loop) is not None and self._pid == os.getpid():
            inner = self._inner
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(lambda: create_task(_close(inner), loop=loop), context=Context())


async def _awaited(begin: Callable[[], Awaitable[_Result]]) -> _Result:
    return await begin()


async def _next_within(values: Any, seconds: float) -> Any:
    limit = asyncio.timeout(seconds)
    try:
        async with limit:
            return await anext(values)
    except builtins.TimeoutError:
        if not limit.expired():
            raise
        raise TimeoutError(f"nothing came in {seconds:g} s; the subscription goes on", executed=Executed.NO) from None


async def _close(values: Any) -> None:
    while getattr(values, "ag_running", False):  # noqa: ASYNC110  # Ctrl-C has cancelled a step, which has yet to end
        await asyncio.sleep(0.001)
    await values.aclose()


def _on_waiting_thread(function: Callable[..., _Result], call: LoopCall[Any]) -> Callable[..., Awaitable[_Result]]:
    """Wrap a plain function as a coroutine function that runs it on the thread which waits for `call`.

    The function runs in a copy of the coroutine's context.
    """

    def run(context: Context, args: tuple[object, ...], ending: asyncio.Future[list[Any]]) -> None:
        if ending.cancelled():
            return
        try:
            result = context.run(function, *args)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("BlockingClient.transact takes a plain function: give an `async def` to OrbitClient")
        except Exception as error:  # noqa: BLE001  # `attempt` raises it
            post(ending.get_loop(), settle, [ending], [None, error])
        else:
            post(ending.get_loop(), settle, [ending], [result, None])

    @wraps(function)  # its annotation says how the result travels
    async def attempt(*args: object) -> _Result:
        ending: asyncio.Future[list[Any]] = asyncio.get_running_loop().create_future()
        call.run_on_waiting_thread(partial(run, copy_context(), args, ending))
        return cast(_Result, _unpacked(await ending))

    return attempt


if TYPE_CHECKING:

    def _arguments_of(
        method: Callable[Concatenate[Any, _P], None],
    ) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, _P], None]]: ...

    def _waits(
        method: Callable[Concatenate[Any, _P], Awaitable[_Result]],
    ) -> Callable[Concatenate[Any, _P], _Result]: ...

    def _wraps(method: Callable[Concatenate[Any, _P], object]) -> Callable[Concatenate[Any, _P], Any]: ...

else:
    _arguments_of = partial(wraps, assigned=(), updated=())


class BlockingClient:
    """`OrbitClient` for synchronous code: the same arguments, methods and errors, without `await`.

        orbit = BlockingClient()
        orbit.actor(Account, "alice").debit(5)

    Streams, queries and subscriptions are plain iterables. Write `query.all()` instead of `await query`.

    Create one client for the whole program, even at import time. All threads and forked children may use it, and you
    need not close it. Each process starts one background thread at its first call.

    Ctrl-C cancels a waiting call. A call from a coroutine raises ConfigurationError.
    """

    _client_class: type[OrbitClient] = OrbitClient

    @_arguments_of(OrbitClient.__init__)
    def __init__(self, *args: Any, **options: Any) -> None:
        client = self._client_class(*args, **options)
        self.namespace = client.namespace
        self._client: ActorAccess = client
        self._bridge = _Bridge(partial(LoopThread, client, "client", client._name, _INSTEAD))

    if TYPE_CHECKING:  # the loop behind this class adds the methods
        invoke = _waits(OrbitClient.invoke)
        outcome = _waits(OrbitClient.outcome)
        indexes = _waits(OrbitClient.indexes)
        stream = _wraps(OrbitClient.stream)
        events = _wraps(OrbitClient.events)
        runs = _wraps(OrbitClient.runs)
        get_run = _wraps(OrbitClient.get_run)

        def actor(
            self,
            actor: type | str,
            key: object = None,
            *,
            timeout: Duration | None = None,
            idempotency_key: str | UUID | int | None = None,
        ) -> Any:
            """Return a proxy whose methods call an actor and wait for the result. See `OrbitClient.actor`."""

        def launch(
            self,
            workflow: Callable[..., object],
            /,
            *args: object,
            id: str | UUID | int | None = None,
            queue_key: str | UUID | int | None = None,
            priority: int | None = None,
            **keywords: object,
        ) -> Any:
            """Start a run of a workflow, and return its handle. See `OrbitClient.launch`."""

        def find(self, actor: type | str, /, **conditions: object) -> Any:
            """Return a query for the saved actors of a type that match the conditions. See `OrbitClient.find`."""

        def watch(self, method: object, /, *args: object) -> Any:
            """Return an iterator that yields the result of an actor's method: now, and again whenever it changes.

            See `OrbitClient.watch`.
            """

    def transact(
        self,
        function: Callable[[Unpack[_Args]], _Result],
        *args: *_Args,
        id: str | UUID | int | None = None,
        timeout: Duration | None = None,
    ) -> _Result:
        """Run the synchronous `function(*args)` as a transaction, in this thread. See `OrbitClient.transact`.

        The function's calls through this client belong to the transaction. Calls from another thread belong to it only
        if that thread runs in a copy of the context, as in `pool.submit(contextvars.copy_context().run, …)`.

        The timeout cannot interrupt the function. After the timeout, the function's next call raises
        TransactionAborted.
        """
        if not callable(function):
            raise TypeError("transact takes a function and its arguments, as in transact(transfer, 'alice', 'bob')")
        call: LoopCall[_Result] = LoopCall(_closed)
        attempt: Any = _on_waiting_thread(function, call)
        work: Coroutine[Any, Any, _Result] = self._client.transact(attempt, *args, id=id, timeout=timeout)
        return self._bridge.wait(work, call)

    def run(self, function: Callable[[OrbitClient], Awaitable[_Result]]) -> _Result:
        """Run an async function on the background thread, and return its result. The function must not block.

        The function gets the `OrbitClient` that this client wraps. Use it to make many calls at once, or to write a
        call that type checkers understand:

            orbit.run(lambda client: client.actor(Account, "alice").debit(5))
        """
        return self._bridge.wait(_awaited(partial(function, cast(OrbitClient, self._client))))

    def close(self) -> None:
        """Close this process's connections and thread. Calls in flight fail, and say whether they may have run."""
        self._bridge.thread.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return repr(_Blocking(self._bridge, self._client))


def blocking_client(actors: ActorAccess, make_thread: Callable[[], LoopThread]) -> BlockingClient:
    """Return a BlockingClient that calls a test's in-memory nodes through `actors`, instead of a network."""
    client = BlockingClient.__new__(BlockingClient)
    client.namespace, client._client, client._bridge = "default", actors, _Bridge(make_thread)
    return client


def _blocking_method(name: str) -> Callable[..., Any]:
    @wraps(getattr(OrbitClient, name), assigned=("__name__", "__doc__"), updated=())
    def method(self: BlockingClient, /, *args: Any, **named: Any) -> Any:
        return self._bridge.call(getattr(self._client, name), *args, **named)

    return method


#: The methods by which OrbitClient serves the library's own code.
_INTERNAL = ("coordinator", "run_transaction")
for _name in dir(OrbitClient):
    if not (_name.startswith("_") or _name in _INTERNAL or hasattr(BlockingClient, _name)):
        setattr(BlockingClient, _name, _blocking_method(_name))
