"""The ids that nodes and clients give to calls without an idempotency key.

A call that a method makes has a *nested* id: the id of the method's own call, a dot, and the call's position. If a user
has chosen the first call's key or id, calls of several actors may have that same id. So its nested ids also name that
call's actor, their *owner*.
"""

from __future__ import annotations

import itertools
import re
import secrets
from collections.abc import Iterator
from hashlib import sha256
from typing import Final

#: Matches the id of one of our callers' calls, or of a call that it has caused.
NUMBERED: Final = re.compile(r"([\w-]{12})-([0-9]{1,18})(?:\.|\Z)").match
#: Finds the position at the end of a nested id.
NESTED: Final = re.compile(r"\.[0-9a-f]+-[0-9]+\Z").search
_OWNER: Final = re.compile(r"~[0-9a-f]{16}(?=(?:\.[0-9a-f]+-[0-9]+)+\Z)")


def call_ids() -> Iterator[str]:
    """Return an endless iterator of globally unique call ids: a random prefix, a hyphen and a counter.

    The class `Repeats`, which recognises repeated calls, relies on this format.
    """
    return map(f"{secrets.token_urlsafe(9)}-{{}}".format, itertools.count(1))


def needs_owner(call_id: str) -> bool:
    """Return whether a user has chosen this id or its key, so that calls of several actors may have it."""
    if NUMBERED(call_id):
        return False
    is_scheduled = call_id[0] == "@"
    is_from_step = call_id[32:33] == "/"
    is_shortened = call_id[1:2] == "#"  # see `ActorCall.identify`
    return not (is_scheduled or is_from_step or is_shortened or NESTED(call_id))


def with_owner(call_id: str, actor: str) -> str:
    """Return the beginning of the nested ids of a call that `needs_owner`. `actor` is the stored name of its actor."""
    owner = sha256(actor.encode(errors="backslashreplace")).hexdigest()[:16]
    return f"{call_id}~{owner}"  # without a dot, so that all before the first dot still names one piece of work


def without_owner(call_id: str) -> str:
    """Return the id that a call has in release 0.16.0, and until an upgrade from that release is finished."""
    return _OWNER.sub("", call_id) if "~" in call_id else call_id
