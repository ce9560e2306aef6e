"""Builds and reads the ids of calls with an idempotency key, by which a repeated call finds its first answer.

Such an id is "=", a digest of the key, ":", and a digest of method and arguments. No other id begins with "=", and a
key's own text is never part of an id. The call's answer is stored under the whole id, and a *key reservation* under the
part before the colon. A reservation without the answer shows that another call has used the key.

A result survives `del self.state`, until it is erased.

`later(every=…)` takes no key.

A refused or timed-out call stores nothing, so a repeat runs. Its repeated calls of other durable actors do not run
twice.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace
from hashlib import sha256

from orbit_lite.actors.values.arguments import (
    parse_run_arguments,
    render_arguments,
    split_stamps,
    without_unknown_fields,
)
from orbit_lite.actors.values.changes.stamps import BLANK
from orbit_lite.model import InvocationRequest
from orbit_lite.model.records import is_scheduled

_KEYED = re.compile(r"(=[0-9a-f]{32}):[0-9a-f]{32}")


def keyed_id(key: str, method: str, arguments: str) -> str:
    """Return the id of a call that has an idempotency key.

    Args:
        key: the idempotency key.
        method: the method's name.
        arguments: a JSON array. The order of the members of its objects does not count.
    """
    return f"={_digest(key)}:{call_digest(method, split_stamps(arguments)[0])}"


def call_digest(method: str, arguments: str | bytes) -> str:
    """Return a hash of a call's method name and JSON arguments, without the unknown fields of messages.

    If a call has an idempotency key, its id ends with this hash; see `keyed_id`.
    """
    text = arguments if isinstance(arguments, str) else arguments.decode()
    return _digest(json.dumps([method, json.loads(without_unknown_fields(text))], sort_keys=True))


def origin_of(call_id: str) -> str:
    """Return the part of a call's id that identifies the work behind the call, such as a workflow step.

    That part is the 32 characters before a "/". Return "" if the id does not begin in that way.
    """
    return call_id[:32] if call_id[32:33] == "/" else ""


def is_from_accepted_work(call_id: str) -> bool:
    """Return whether a call id belongs to work that the cluster has saved and must finish.

    That is so for a scheduled call, and for each call that a scheduled call or a workflow step has caused.
    """
    return bool(origin_of(call_id)) or is_scheduled(call_id)


def reservation_id(call_id: str) -> str | None:
    """Return the id of the saved entry that marks a call's idempotency key as used; None if it has no such key."""
    match = _KEYED.fullmatch(call_id) if call_id.startswith("=") else None
    return None if match is None else match[1]


def with_launcher(request: InvocationRequest, launcher: str) -> InvocationRequest:
    """Return a request about a run that names its caller `launcher`, beside the run's id and in the call's id."""
    id, *others = parse_run_arguments(request.arguments) or [None]
    call_id = request.call_id
    if call_id:  # or another caller's key or id would give that caller's answer
        reservation, digest = reservation_id(call_id), call_digest(call_id, render_arguments([launcher]))
        call_id = f"{reservation}:{digest}" if reservation else f"{call_id}.{digest}"
    return replace(request, arguments=render_arguments([[id, launcher], *others]), call_id=call_id)


def read_method_note(text: str | None) -> tuple[str, str]:
    """Parse a saved note that says which method a call has run, and which classes wrote its result.

    The note is saved with the call's result, or with the entry that marks its idempotency key as used. It consists of
    the method's name in double quotes, followed by a stamp: a text that identifies the version of the result's classes.

    Returns:
        The method's name and the stamp. Earlier releases saved no such note. For their data, the name is "" and the
        stamp is `BLANK`.
    """
    method, _, stamp = text[1:].partition('"') if text and text[0] == '"' else ("", "", "")
    return method, stamp or BLANK


def is_from_key(call_id: str) -> bool:
    """Return whether an id belongs to a call with an idempotency key, or to a call that such a call has caused."""
    return call_id.startswith("=")


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:32]
