"""Turns each MODULE:NAME into services."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import replace
from typing import Any

from orbit_lite._base.runtime.user_code import describe_failure, enter_user_function, import_user_module
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.rpc import Server, ServerApp
from orbit_lite.services.app.parts import MemberApp


def import_names(names: Iterable[str]) -> dict[str, object]:
    """Return the object behind each MODULE:NAME. Raises ConfigurationError.

    Call it outside an event loop: a module may run a loop of its own, or use Django's database.
    """
    found = {}
    for name in names:
        module_name, _, attribute = name.partition(":")
        module = import_user_module(module_name, "module")
        if not hasattr(module, attribute):
            file = getattr(module, "__file__", None) or "no file"
            raise ConfigurationError(f"module {quote(module_name)!r} ({file}) has no {quote(attribute)!r}")
        found[name] = getattr(module, attribute)
    return found


async def make_app(named: Mapping[str, object], cleanup: AsyncExitStack) -> ServerApp:
    """Make the services of all named objects, and return them as one app. Raises ConfigurationError.

    Args:
        cleanup: gets the code after the `yield` of each generator.
    """
    app = None
    services = []
    for name, value in named.items():
        made = await _make(name, value, cleanup)
        if isinstance(made, ServerApp):
            if app is not None:
                raise ConfigurationError(f"{name} is a second ServerApp: put all services into one")
            app = made
            made = made.services
        listed: list[Any] = list(made) if isinstance(made, list | tuple) else [made]
        if not listed:
            raise ConfigurationError(f"{name} has no services")
        for service in listed:
            _check_service(name, service)
        services += listed
    if isinstance(app, MemberApp) and len(named) > 1:
        raise ConfigurationError("a RaftApp is served alone: let its `services` return the other services, too")
    return replace(app or ServerApp([]), services=services)


async def _make(name: str, value: object, cleanup: AsyncExitStack) -> object:
    """Call a class or a function, or enter a context manager such as a `RaftApp`. Return any other value as it is."""
    if _is_service(value) or isinstance(value, Server) or _is_servicer_of_grpcio(value):
        return value
    try:
        if not callable(value):
            return await cleanup.enter_async_context(value) if isinstance(value, AbstractAsyncContextManager) else value
        return value() if isinstance(value, type) else await enter_user_function(cleanup, value)
    except (Exception, SystemExit) as error:
        function = "__init__" if isinstance(value, type) else getattr(value, "__name__", "")
        raise ConfigurationError(f"{name} failed: {describe_failure(error, function)}") from error


def _is_service(value: object) -> bool:
    return hasattr(value, "__mapping__") and not isinstance(value, type)


def _is_servicer_of_grpcio(value: object) -> bool:
    """Return whether a class, or an object's class, derives from a servicer that grpcio's generator has written."""
    bases = (value if isinstance(value, type) else type(value)).__mro__
    is_generated = any(hasattr(sys.modules.get(base.__module__), f"add_{base.__name__}_to_server") for base in bases)
    return is_generated and not hasattr(value, "__mapping__")


def _check_service(name: str, value: object) -> None:
    if _is_service(value):
        return
    if isinstance(value, Server):
        raise ConfigurationError(f"{name} is a Server: pass its arguments to orbit_lite.rpc.ServerApp instead")
    if _is_servicer_of_grpcio(value):
        raise ConfigurationError(
            f"{name} gives a servicer of grpcio, which this command cannot serve: keep the program that calls "
            "grpc.server(), and start it on the drop-in, by `python -m orbit_lite.grpcio PROGRAM.py`"
        )
    if isinstance(value, type):
        raise ConfigurationError(f"{name} gives the class {value.__name__}, not a service: write {value.__name__}()")
    raise ConfigurationError(
        f"{name} gives a value of type {type(value).__name__}, which is no service: "
        "a service derives from a generated class whose name ends in Base"
    )
