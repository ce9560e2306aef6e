"""What a server does about the `def` methods of its services, and about the methods that they lack."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any

import grpclib.const  # first, as in betterproto, or two importing threads can deadlock
from grpclib.exceptions import GRPCError

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ConfigurationError

if TYPE_CHECKING:
    from orbit_lite.rpc.server.call import ServerCall

log = logging.getLogger("orbit_lite.rpc")

_ADVICE = (
    "%s is a plain `def`: unless it returns an awaitable, add @in_thread from orbit_lite.rpc, or write `async def`"
)


def handler_of(func: Callable[[Any], Any]) -> Callable[[Any], Awaitable[None]]:
    """Return the function that serves a call, for a function of `__mapping__`.

    Raises ConfigurationError for a plain generator, which betterproto's own base class would take for an empty stream.
    """
    if getattr(func, "_is_in_thread", None) is True:  # grpclib's plugin maps the method itself
        return partial(_serve, func)
    method = _plain_def(func)
    if inspect.isgeneratorfunction(method) and not method.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE:
        raise ConfigurationError(_ADVICE % method.__qualname__)
    return func


async def _serve(method: Callable[[Any], Any], call: ServerCall[Any, Any]) -> None:
    invocation = method(call if call.method.client_streaming else await call.recv_message())
    if call.method.server_streaming:
        async with aclosing(invocation):
            async for reply in invocation:
                await call.send_message(reply)
    else:
        await call.send_message(await invocation)


def advise(func: Any, error: BaseException) -> None:
    """Explain the errors of two slips in a service.

    A plain `def` raises TypeError when its message is awaited: that gets a note about `in_thread`. A method that is not
    overridden raises UNIMPLEMENTED: that gets a warning.
    """
    if type(error) is TypeError and (method := _plain_def(func)) is not None:
        error.add_note(_ADVICE % method.__qualname__)
    elif type(error) is GRPCError and error.status is grpclib.const.Status.UNIMPLEMENTED and _is_not_overridden(func):
        cls: type = type(func.__self__)
        if not cls.__module__.startswith("orbit_lite."):  # our own services leave methods out on purpose
            _warn_once_of_missing(cls, func.__name__.removeprefix("__rpc_"))


def _is_not_overridden(func: Any) -> bool:
    """Return whether a generated `__rpc_greet` calls the `greet` of the same generated class."""
    method = getattr(_method_behind(func), "__func__", None)
    if method is None or not func.__name__.startswith("__rpc_"):
        return False
    name = func.__name__.removeprefix("__rpc_")
    for cls in type(func.__self__).__mro__:
        if vars(cls).get(name) is method and f"_{cls.__name__}__rpc_{name}" in vars(cls):
            return True
    return False


@lru_cache(1024)
def _warn_once_of_missing(cls: type, name: str) -> None:
    log.warning("a call got UNIMPLEMENTED, because %s does not define `async def %s`", cls.__qualname__, name)


def has_in_thread(handler: Any) -> bool:
    """Return whether all the service's code behind a result of `handler_of` is known to run in a thread."""
    is_mapped_directly = isinstance(handler, partial) and handler.func is _serve
    method = handler.args[0] if is_mapped_directly else _method_behind(handler)
    is_wrapper = inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method)  # `wraps` copies the mark
    return hasattr(method, "_is_in_thread") and not is_wrapper


def _method_behind(func: Any) -> Any:
    """Return the service's method behind a function of `__mapping__`, or None."""
    service = getattr(func, "__self__", None)
    if not hasattr(service, "__mapping__"):
        return None
    name = getattr(func, "__name__", "").removeprefix("__rpc_")  # the generated `__rpc_greet` calls `greet`
    return getattr(service, name, None)


def _plain_def(func: Any) -> Any:
    """Return the service's method behind a function of `__mapping__` if it is a plain `def`, and otherwise None."""
    method = _method_behind(func)
    if not inspect.ismethod(method) or not inspect.isfunction(method.__func__) or hasattr(method, "_is_in_thread"):
        return None
    return None if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method) else method
