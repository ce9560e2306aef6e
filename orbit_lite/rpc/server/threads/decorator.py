"""The decorator `in_thread`, which gives a blocking method the form that generated services expect."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator
from functools import cache, partial, wraps
from types import CoroutineType
from typing import Any, ParamSpec, TypeVar, cast, overload

from orbit_lite.rpc.context import current_call
from orbit_lite.rpc.rpc_config import ServerConfig
from orbit_lite.rpc.server.call import ServerCall
from orbit_lite.rpc.server.threads.job import END, Job
from orbit_lite.rpc.server.threads.pool import ThreadPool

P = ParamSpec("P")
R = TypeVar("R")


# The overloads would overlap only for a message that is iterable.
# For a stream of requests, only `...` satisfies both mypy and pyright: no type can keep the name of the parameter.
@overload
def in_thread(method: Callable[[Any, Iterator[Any]], Iterable[R]]) -> Callable[..., AsyncIterator[R]]: ...  # type: ignore[overload-overlap]
@overload
def in_thread(method: Callable[[Any, Iterator[Any]], R]) -> Callable[..., CoroutineType[Any, Any, R]]: ...
@overload
def in_thread(method: Callable[P, Iterable[R]]) -> Callable[P, AsyncIterator[R]]: ...  # type: ignore[overload-overlap]
@overload
def in_thread(method: Callable[P, R]) -> Callable[P, CoroutineType[Any, Any, R]]: ...
def in_thread(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a service's `def` method a handler that runs in a thread, so that it may block.

    A stream of requests comes as a blocking iterator. For a stream of replies, write a generator. Each call stays on
    one thread, and has its context variables there. `ServerConfig.max_threads` limits the threads of a server.
    If a call is cancelled, its interceptors exit only after the method has returned.

    Raises TypeError for an `async def`.

    Without the decorator, a `def` that returns a message fails its call, and a generator makes the server raise
    ConfigurationError. A timeout around the method waits for the thread, unless you await a single reply through
    `asyncio.shield`. No outer `finally` can stop a generator that waits, so let it check `current_call().is_over`.
    """
    if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
        raise TypeError("in_thread takes a plain `def`: remove `async`, or the decorator")

    @wraps(method)
    def handler(*args: Any, **kwargs: Any) -> _Invocation:
        return _Invocation(method, args, kwargs)

    vars(handler)["_is_in_thread"] = True
    return handler


class _Invocation(Coroutine[Any, Any, Any], AsyncIterator[Any]):
    """What a decorated method returns. A service awaits it for one reply, or iterates over it for a stream.

    So the schema decides which of the two the method gives, even if another decorator hides that it is a generator.
    """

    def __init__(self, method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._call = method, args, kwargs
        self._stream: AsyncGenerator[Any] | None = None
        # It is made at once, so that Python warns if the method is called like a plain function, and so never runs.
        self._coroutine = cast(Any, _reply(method, args, kwargs))
        self._coroutine.__qualname__ = getattr(method, "__qualname__", "in_thread")

    def _as_stream(self) -> AsyncGenerator[Any]:
        if self._stream is None:
            self._coroutine.close()
            self._stream = _replies(*self._call)
        return self._stream

    def __await__(self) -> Generator[Any, None, Any]:
        steps: Generator[Any, None, Any] = self._coroutine.__await__()
        return steps

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __anext__(self) -> Any:
        return anext(self._as_stream())

    async def aclose(self) -> None:
        await self._as_stream().aclose()


async def _reply(method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    call = _served_call()
    job = Job(method, args, kwargs, streams=False)
    _submit(job, call)
    try:
        return await job.next_reply()
    finally:
        job.leave()
        if not job.has_finished:
            await _end(job, call)


async def _replies(method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncGenerator[Any]:
    call = _served_call()
    job = Job(method, args, kwargs, streams=True)
    _submit(job, call)
    jobs = None
    if call is not None and call.task is asyncio.current_task():
        jobs = call._use_threads()
        jobs.add_generator(job, partial(_end, job, call))  # betterproto's own base class leaves this generator open
    try:
        while (reply := await job.next_reply()) is not END:
            yield reply
    finally:
        try:
            await _end(job, call)
        finally:
            if jobs is not None:
                jobs.forget_generator(job)


def _served_call() -> ServerCall[Any, Any] | None:
    context = current_call()
    call = None if context is None or context.served is None else context.served()
    return call if isinstance(call, ServerCall) else None


def _submit(job: Job, call: ServerCall[Any, Any] | None) -> None:
    if call is None or call._served.threads is None:
        _shared_pool().submit(job)
    else:
        call._served.threads.submit(job, call)


async def _end(job: Job, call: ServerCall[Any, Any] | None) -> None:
    """Leave a job. Wait for its thread only on a server of ours, since nothing else could give a stuck thread up."""
    job.leave()
    if job.has_finished:
        return
    if call is None or call._served.threads is None:
        _shared_pool().withdraw(job)
    else:
        await call._served.threads.outlast(job, call)


@cache
def _shared_pool() -> ThreadPool:
    """Return the threads for handlers that grpclib's server calls, or a test without a server."""
    return ThreadPool(ServerConfig().max_threads)
