"""The id of a call that has an idempotency key: "=", a digest of the key, ":", and a digest of method and arguments.

No other id begins with "=", and a key's own text is never part of one. The call's answer is stored under the whole id,
and a mark under the part before the colon. A mark without the answer shows that another call has used the key.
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
    """Return the id of a call. arguments: a JSON array; the order of the members of its objects does not count."""
    return f"={_digest(key)}:{call_digest(method, split_stamps(arguments)[0])}"


def call_digest(method: str, arguments: str | bytes) -> str:
    """Return the part of that id behind the colon."""
    return _digest(json.dumps([method, json.loads(arguments)], sort_keys=True))


def origin_of(call_id: str) -> str:
    """Return the key of the accepted work that has caused a call, with which its id begins; empty: none has."""
    return call_id[:32] if call_id[32:33] == "/" else ""


def is_from_accepted_work(call_id: str) -> bool:
    """Return whether the id is that of a scheduled call, or of a call that a step or a scheduled call has caused."""
    return bool(origin_of(call_id)) or is_scheduled(call_id)


def reservation_id(call_id: str) -> str | None:
    """Return the id of the mark of a call's key; None if the call has no key."""
    match = _KEYED.fullmatch(call_id) if call_id.startswith("=") else None
    return None if match is None else match[1]


def read_method_note(text: str | None) -> tuple[str, str]:
    """Return the method and the answer's stamp from a mark, `"method"stamp`. Earlier releases have saved neither."""
    method, _, stamp = text[1:].partition('"') if text and text[0] == '"' else ("", "", "")
    return method, stamp or BLANK


def is_from_key(call_id: str) -> bool:
    """Return whether the id is that of a call with a key, or of a call that it has caused."""
    return call_id.startswith("=")


def _digest(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:32]
