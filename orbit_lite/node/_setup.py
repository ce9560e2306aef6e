"""Runs the functions that `--actors module:function` names, and their clean-up.

Each shard runs them in its own event loop, so what they make, such as a pool of connections, never has to travel.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterable
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import Any

from orbit_lite._part import Part
from orbit_lite.actors import ActorRegistry
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.node.settings.modules import describe_failure, import_actors

__all__ = ["Setup", "names_function"]

_log = logging.getLogger("orbit_lite.node")


def names_function(entry: str) -> bool:
    """Return whether an entry of `actor_modules` names a function, and not only a module."""
    return ":" in entry


class Setup:
    """The setup functions of one shard. entries: the node's `actor_modules`."""

    def __init__(self, entries: Iterable[str], registry: ActorRegistry) -> None:
        self._entries = [entry for entry in entries if names_function(entry)]
        self._registry = registry
        self._open = AsyncExitStack()

    @property
    def part(self) -> Part:
        """The part that cleans up. List it first, so that it closes after all actors have ended."""
        return Part("setup", close=self._close)

    async def run(self) -> None:
        """Run each function, up to its `yield` if it has one. Raises ConfigurationError."""
        for entry in self._entries:
            function, registry = _function_of(entry), ActorRegistry(self._registry._register_here)
            try:
                await self._enter(function, registry)
            except (Exception, SystemExit) as error:
                place = describe_failure(error, getattr(function, "__name__", ""))
                raise ConfigurationError(f"the setup {quote(entry)!r} failed: {place}") from error
            if not registry.types:
                raise ConfigurationError(f"the setup {quote(entry)!r} has registered no actor: call `register(cls)`")

    async def _enter(self, function: Callable[..., Any], registry: ActorRegistry) -> None:
        if inspect.isasyncgenfunction(function):
            function = asynccontextmanager(function)
        elif inspect.isgeneratorfunction(function):
            function = contextmanager(function)
        result = function(registry)
        if isinstance(result, AbstractAsyncContextManager):
            await self._open.enter_async_context(result)
        elif isinstance(result, AbstractContextManager):
            self._open.enter_context(result)
        elif inspect.isawaitable(result):
            await result

    async def _close(self) -> None:
        try:
            await self._open.aclose()
        except Exception:  # noqa: BLE001  # the node has stopped, so nobody could handle it
            _log.exception("the clean-up of a setup function failed")


def _function_of(entry: str) -> Callable[..., Any]:
    module, _, name = entry.partition(":")
    function: Callable[..., Any] | None = getattr(import_actors(module), name, None)
    if not callable(function) or isinstance(function, type):
        raise ConfigurationError(
            f"actor module {quote(module)!r} has no function {quote(name)!r}: write `def setup(registry)` there and "
            f"name it as {quote(module)}:setup, or name only the module"
        )
    return function
