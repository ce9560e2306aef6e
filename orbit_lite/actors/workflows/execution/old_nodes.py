"""Recognises a call that has failed only because its actor's node has other code than the caller.

Every release says that only in the words of its refusal, so these words are a part of the wire form. A method that lets
such a refusal pass ends its own error with them.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.proxy import proxied_type
from orbit_lite.errors import InvocationFailed

_REFUSAL: Final = re.compile(
    r"(?:^| - )(?P<method>\w+)(?:\$\w+)? on (?P<type>(?:(?! - )[^:])+) - "
    r"(?:no such method; |takes [\w ]+ arguments? \(.*\), got (?P<count>\d+)$)"
)


class WaitsForDeploy(Exception):
    """A step must wait until the callee's node runs the same code as the caller. This counts as no attempt."""


def needs_deploy(error: BaseException, find_type: Callable[[str], ActorDefinition | None]) -> bool:
    """Return whether a call has failed only because the called actor's node runs another version of the program.

    That is the case if that node has rejected the method's name or the number of arguments, although the actor's class
    in this process accepts them.
    """
    if isinstance(error, BaseExceptionGroup):
        return all(needs_deploy(inner, find_type) for inner in error.exceptions)
    refusal = _REFUSAL.search(error.message) if isinstance(error, InvocationFailed) else None
    if refusal is None:
        return False
    for actor_type in filter(None, (find_type(refusal["type"]), proxied_type(refusal["type"]))):
        method = actor_type.methods.get(refusal["method"])
        if method is not None and (not refusal["count"] or method.least <= int(refusal["count"]) <= method.most):
            return True
    return False
