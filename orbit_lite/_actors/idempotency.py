"""Builds and reads the ids of calls with an idempotency key, by which a repeated call finds its first answer.

Such an id is "=", a digest of the key, ":", and a digest of method and arguments. No other id begins with "=", and a
key's own text is never part of an id. The call's answer is stored under the whole id, and a *key reservation* under the
part before the colon. A reservation without the answer shows that another call has used the key.
"""

from __future__ import annotations

import json
import re
from hashlib import sha256

from orbit_lite._values.arguments import split_stamps
from orbit_lite._values.changes.stamps import BLANK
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
    """Return the digest of a call's method and arguments, which follows the colon in the id from `keyed_id`."""
    return _digest(json.dumps([method, json.loads(arguments)], sort_keys=True))


def origin_of(call_id: str) -> str:
    """Return the prefix of a call's id that identifies the step or other accepted work behind it, or ""."""
    return call_id[:32] if call_id[32:33] == "/" else ""


def is_from_accepted_work(call_id: str) -> bool:
    """Return whether the id is that of a scheduled call, or of a call that a step or a scheduled call has caused."""
    return bool(origin_of(call_id)) or is_scheduled(call_id)


def reservation_id(call_id: str) -> str | None:
    """Return the id under which a call's idempotency key is reserved, or None if the call has no key."""
    match = _KEYED.fullmatch(call_id) if call_id.startswith("=") else None
    return None if match is None else match[1]


def read_method_note(text: str | None) -> tuple[str, str]:
    """Parse the note `"method"stamp` that is saved beside an answer, or as a key reservation.

    Returns:
        The method's name, and the stamp that says which classes wrote the answer. Earlier releases have saved neither,
        and then the name is empty and the stamp is `BLANK`.
    """
    method, _, stamp = text[1:].partition('"') if text and text[0] == '"' else ("", "", "")
    return method, stamp or BLANK


def is_from_key(call_id: str) -> bool:
    """Return whether an id belongs to a call with an idempotency key, or to a call that such a call has caused."""
    return call_id.startswith("=")


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:32]
