"""Describes a step by the digests with which a replay finds its saved row."""

from __future__ import annotations

from collections.abc import Sequence
from types import MethodType
from typing import Any, NamedTuple

from orbit_lite._base.new_types import TEMPLATES
from orbit_lite.actors.workflows.launching import Launch
from orbit_lite.actors.workflows.replay.history import History
from orbit_lite.actors.workflows.replay.identity.arguments import actor_of, digest_of, may_have_objects, plain_text
from orbit_lite.actors.workflows.replay.identity.data import data_digests, function_digest
from orbit_lite.actors.workflows.replay.identity.earlier import values_digest
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.actors.workflows.replay.requests import Request


def describe(
    request: Request,
    args: Sequence[Any],
    keywords: dict[str, Any],
    instance: object,
    replay: Replay,
    *,
    start: Launch | None,
) -> None:
    """Fill in the digests of a step's arguments and data, by which a replay finds the step's saved row.

    Args:
        instance: the actor that runs the workflow.
        start: the run that the step launches, if any.
    """
    history = replay.history
    function = request.function
    request.program = history.program
    callee = actor_of(function.__self__) if type(function) is MethodType else None
    if callee is not None:
        request.target = digest_of(str(callee.key.value))  # without its type, which an operator may rename
    if start is not None and request.name not in history.untyped_names:
        request.launches = start.target.reference.addressable_type

    digests = _digests(function, args, keywords, instance, history)
    has_new_types = bool(TEMPLATES)  # they are the oldest of these types
    if has_new_types and history.has_rows and not history.has_saved(request.name, digests.plain, digests.data):
        earlier = _digests(function, args, keywords, instance, history, with_new_types=False)
        if history.has_saved(request.name, earlier.plain, earlier.data):
            digests = earlier
    request.digest, (request.data, request.given_data), has_objects, unopened = digests
    if unopened:
        replay.twins.note(request.name, (request.digest, request.target, request.data), unopened)
    if has_objects and request.name in history.earlier_names:
        request.values = values_digest(args, keywords, held_by(instance))


class _Digests(NamedTuple):
    #: Of the plain arguments.
    plain: str
    #: The result of `data_digests`.
    data: tuple[str, str]
    has_objects: bool
    #: The objects that no digest looks into.
    unopened: list[object]


def _digests(
    function: Any,
    args: Sequence[Any],
    keywords: dict[str, Any],
    instance: object,
    history: History,
    *,
    with_new_types: bool = True,
) -> _Digests:
    """Return the digests of a step. Without `with_new_types`, they are those that releases up to 0.15.0 have saved."""
    plain = plain_text(args, keywords, with_new_types=with_new_types)
    has_objects = may_have_objects(plain)
    digest = None if has_objects else function_digest(function, instance)
    if digest is not None:
        return _Digests(digest_of(plain), (digest, ""), False, [])
    unopened: list[object] = []
    arguments = [*args, keywords] if has_objects else ()
    opaque = held_by(instance)
    data = data_digests(function, arguments, opaque, unopened, history.saved_data, with_new_types=with_new_types)
    return _Digests(digest_of(plain), data, has_objects, unopened)


def held_by(instance: object) -> dict[int, object]:
    """Return the objects that must not be treated as a step's data: the actor instance and its attributes' values.

    The result is a dict by `id()`. A step's data are copied for each attempt, and compared in a replay. Without this
    exception, that would also happen to an attribute that is a dataclass, such as an API client or a test's fake.
    """
    attributes = list(getattr(instance, "__dict__", {}).values())
    return {id(value): value for value in (instance, *attributes)}
