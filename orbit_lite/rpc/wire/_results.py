"""The replies that `max_message_size` does not limit: those with the result of an actor's method.

The actor's state has changed by the time its result is sent. So a limit there would fail a call that has taken effect,
and only for callers in another process.
"""

from __future__ import annotations

from typing import Final

__all__ = ["RESULT_PATHS"]

RESULT_PATHS: Final = frozenset(
    {
        "/orbit.lite.Actors/Invoke",
        "/orbit.lite.Actors/Stream",
        "/orbit.lite.Subscriptions/Events",
        "/orbit.lite.Subscriptions/Watch",
        "/orbit.lite.TransactionPeer/TakePart",
        "/orbit.lite.Transactions/Invoke",
    }
)
