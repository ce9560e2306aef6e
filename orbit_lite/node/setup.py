"""Loads what `--actors` names: modules with actors, and setup functions with their clean-up.

Errors name the user's line that has failed. Each shard runs the setup functions in its own event loop, so the objects
that they make, such as a connection pool, never have to be sent between shards.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import (
    AsyncExitStack,
)
from types import ModuleType
from typing import Any, TypeAlias

from orbit_lite._base.runtime.program import import_own_modules, imported_variables_of
from orbit_lite._base.runtime.user_code import describe_failure, enter_user_function, import_user_module
from orbit_lite.actors import ActorRegistry, actor_type_of
from orbit_lite.actors.registry import ActorGroup, classes_in
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.node.part import Part

_log = logging.getLogger("orbit_lite.node")

#: Registers actors. It may be an `async def`, and may `yield` once before it cleans up.
SetupFunction: TypeAlias = Callable[[ActorRegistry], object]


def load_actors(module: str) -> list[type]:
    """Import a module, and return the actor classes that it contains.

    These include the actor classes behind each `ActorGroup` in the module, such as a `Jobs` object.

    Raises ConfigurationError if the import fails, or if the module has no actors.
    """
    imported = import_actors(module)
    try:
        import_own_modules([module.partition(".")[0]])  # they may add jobs to a group
        values = imported_variables_of(imported).values()
    except (Exception, SystemExit) as error:
        raise ConfigurationError(
            f"a lazy import of actor module {module!r} failed: {describe_failure(error)}. "
            "If that import must not run at the start, move it into the function that needs it"
        ) from error
    classes = classes_in(value for value in values if issubclass(type(value), ActorGroup) or actor_type_of(value))
    if not classes:
        raise ConfigurationError(
            f"actor module {module!r} has no actor: decorate a class with @actor(NAME), or define a group of Jobs"
        )
    return classes


def import_actors(module: str) -> ModuleType:
    """Import a module of actors by its name.

    Raises:
        ConfigurationError: the module does not exist, or its import failed. The message has the error and its line.
    """
    return import_user_module(module, "actor module")


def names_function(entry: str) -> bool:
    """Return whether an entry of `actor_modules` names a function, and not only a module."""
    return ":" in entry


def is_setup(entry: object) -> bool:
    """Return whether an entry of a node's `actors` is a setup function, and not a class."""
    return callable(entry) and not isinstance(entry, type)


class Setup:
    """Runs the user's setup functions for one shard, and their clean-up code when the shard stops.

    A setup function gets a registry, and registers actor classes in it.

    Args:
        entries: setup functions, or their names as `module:function`. Strings without ":" are skipped. This lets the
            caller pass the whole setting `actor_modules`, which mixes such names with plain module names.
        register: called for each class that a setup function registers, with the class and its constructor's arguments.
    """

    def __init__(
        self, entries: Iterable[str | SetupFunction], register: Callable[[type, Mapping[str, Any]], None]
    ) -> None:
        self._entries = [entry for entry in entries if not isinstance(entry, str) or names_function(entry)]
        self._register = register
        self._open = AsyncExitStack()

    @property
    def part(self) -> Part:
        """The component of the node that runs the clean-up of the user's setup functions when the node stops.

        Put it first among the node's components. They close in reverse order, so all actors have ended by then.
        """
        return Part("setup", close=self.close)

    async def run(self) -> None:
        """Run each of the user's setup functions. A generator runs only up to its `yield`.

        Raises ConfigurationError if a function fails, or registers no actor class.
        """
        for entry in self._entries:
            function = _function_of(entry) if isinstance(entry, str) else entry
            name = quote(entry if isinstance(entry, str) else getattr(entry, "__name__", type(entry).__name__))
            registry = ActorRegistry(self._register)
            try:
                await enter_user_function(self._open, function, registry)
            except (Exception, SystemExit) as error:
                place = describe_failure(error, getattr(function, "__name__", ""))
                raise ConfigurationError(f"the setup {name!r} failed: {place}") from error
            if not registry.types:
                raise ConfigurationError(f"the setup {name!r} has registered no actor: call `register(cls)`")

    async def close(self) -> None:
        """Run the clean-up of each setup function, which is the code after its `yield`, the last function first."""
        try:
            await self._open.aclose()
        except Exception:  # noqa: BLE001  # the node has stopped, so nobody could handle it
            _log.exception("the clean-up of a setup function failed")


def _function_of(entry: str) -> Callable[..., Any]:
    module, _, name = entry.partition(":")
    function: Callable[..., Any] | ActorGroup | None = getattr(import_actors(module), name, None)
    if isinstance(function, ActorGroup):
        return lambda registry: registry.register(function)
    if not callable(function) or isinstance(function, type):
        raise ConfigurationError(
            f"actor module {quote(module)!r} has no function {quote(name)!r}: write `def setup(registry)` there and "
            f"name it as {quote(module)}:setup, or name only the module"
        )
    return function
