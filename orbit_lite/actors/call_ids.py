"""The ids that nodes and clients give to calls without an idempotency key."""

from __future__ import annotations

import itertools
import secrets
from collections.abc import Iterator


def call_ids() -> Iterator[str]:
    """Return an endless iterator of globally unique call ids: a random prefix, a hyphen and a counter.

    The class `Repeats`, which recognises repeated calls, relies on this format.
    """
    return map(f"{secrets.token_urlsafe(9)}-{{}}".format, itertools.count(1))
