"""Helpers with which a command calls a node. The gRPC clients load only when the command runs, so `--help` is quick."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import wraps
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli.keys import actor_of, key_kind_option
from orbit_lite.cli.options import connected, json_option, run, timeout_option
from orbit_lite.cli.places import endpoint_option
from orbit_lite.errors import quote

if TYPE_CHECKING:
    from orbit_lite.node.admin.clients import Clients
    from orbit_lite.node.services.remote import Remote


_T = TypeVar("_T")


def asks_node(verb: Callable[..., _T]) -> Callable[..., _T]:
    """Decorate a command that calls a node.

    The decorator adds --endpoint, --cluster-file and --timeout, and passes them to the command as its argument `node`.
    It also adds --json, as `as_json`.
    """

    @wraps(verb)
    def with_node(*, endpoint: str, timeout: float, **options: Any) -> _T:
        return verb(node=remote(endpoint, timeout), **options)

    return endpoint_option(timeout_option(json_option(with_node)))


def remote(endpoint: str, timeout: float) -> Remote:
    """Return a `Remote` that connects to the node at `endpoint`, with the command's credentials."""
    from orbit_lite.node.services.remote import Remote

    return Remote(endpoint, timeout, connected)


def ask(node: Remote, question: Callable[[Clients], Awaitable[_T]], *, leader: bool = False) -> _T:
    """Call `question` with a node's gRPC clients in a new event loop, and return its result. Raises OrbitError.

    Args:
        leader: ask the leader of the node's cluster instead.
    """
    from orbit_lite.node.admin import clients

    return run((clients.ask_leader if leader else clients.ask)(node, question))


def hosted_types(node: Remote) -> set[str]:
    """Return the actor types that any member of the node's cluster hosts. Raises OrbitError."""
    views = ask(node, lambda its: its.admin.nodes())
    return {name for view in views for name in view.node.capabilities.addressable_types}


def unknown_types(node: Remote, types: Collection[str]) -> list[str]:
    """Return an error message for each of these actor types that no member hosts. Raises OrbitError."""
    from orbit_lite.config import suggestion

    known = hosted_types(node) if types else ()
    return [f"no node has the type {quote(name)}{suggestion(name, known)}" for name in types if name not in known]


def names_actor(*further: str) -> Callable[[Callable[..., _T]], Callable[..., _T]]:
    """Return a decorator that adds TYPE, KEY and --key-kind to a command, and passes them as its argument `actor`.

    Put it above `asks_node`, whose options it reads.

    Args:
        further: the names of further positional arguments, which follow KEY.
    """

    def decorate(verb: Callable[..., _T]) -> Callable[..., _T]:
        @wraps(verb)
        def with_actor(*, actor_type: str, key: str, key_kind: str | None, **options: Any) -> _T:
            node = remote(options["endpoint"], options["timeout"])
            return verb(actor=actor_of(actor_type, key, key_kind, node), **options)

        for name in reversed(("key", *further)):
            click.argument(name)(with_actor)
        return click.argument("actor_type", metavar="TYPE")(key_kind_option(with_actor))

    return decorate
