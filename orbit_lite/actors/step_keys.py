"""The key of the running step, and the idempotency keys that last a day because they contain it.

No other work uses a step's key, so a call with such a key can only be a repeat, however late it comes. Any other key
may be meant for new work, as when an hourly task always has the same one.

Only the caller knows a key's text. So it asks the actor's node to keep the answer; see `InvocationRequest.is_lasting`.
"""

from __future__ import annotations

from hashlib import sha256

from orbit_lite.actors.call import current_call
from orbit_lite.actors.idempotency import is_from_key, origin_of
from orbit_lite.actors.workers import worker_lasting_key, worker_step_key


def current_key() -> str:
    """Return the idempotency key of the running step, or "" outside a step.

    Unlike `step_key()`, this does not record in this process that the step has read its key.
    """
    call = current_call.get()
    if call is None:
        return worker_step_key.get()()
    call_id = call.identify()
    if is_from_key(call_id):  # its idempotency key has taken the place of the step's
        return sha256(f"{call.reference} {call_id}".encode()).hexdigest()[:32]
    return origin_of(call_id)


def lasting_key() -> str:
    """Return the `current_key`, or "" if that follows from an idempotency key which other work may use again."""
    call = current_call.get()
    if call is None:
        return worker_lasting_key.get()
    if is_from_key(call.identify()) and not call.is_lasting:
        return ""
    return current_key()


def is_lasting_key(idempotency_key: str) -> bool:
    """Return whether an idempotency key, which the running code gives to a call, lasts a day."""
    step_key = lasting_key()
    return bool(step_key) and step_key in idempotency_key
