"""A stamp is saved beside a value, and says what its JSON does not: which classes wrote it, after how many upgrades.

It is words joined by "-". A word is a digest of four characters: of the actor type or collection that declares a
class's upgrades, followed by their number; or of a field and its type. A stamp that was cut ends with BLANK.

A value without a whole stamp may have two readings. It gets that of an unchanged class, and `on_doubt` hears of it.

A stamp lies beside the JSON wherever there is room: in a run's row, an event's cursor, the mark of an idempotency key,
or an argument's note. So other languages and release 0.2.0 see the same JSON as without it. A state, an item, the
result of a transaction, and an event whose stamp is too long for its cursor have it inside; see `_values.record`.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache
from hashlib import sha256
from itertools import repeat
from typing import Final

#: Nothing is known. The empty stamp says the same, and also refuses a value that may or may not have had an upgrade.
BLANK: Final = "_"
#: A caller's JSON that never matched the class, so no change of the class is to blame.
INPUT: Final = "_input"
#: For the arguments of a scheduled call. Those that need a stamp have it as a note.
UNSTAMPED: Final = repeat(BLANK)
#: Ends the error for such a value in a run, which has an operator to ask.
UNDECIDED: Final = "if it has, `resume` the run; if not, let the run end under code without that upgrade"
#: They hear of the doubts for which no check listens. This package has no log of its own.
doubt_listeners: Final[list[Callable[[str], None]]] = []


def _tell_listeners(doubt: str) -> None:
    for listener in doubt_listeners:
        listener(doubt)


on_doubt: ContextVar[Callable[[str], None]] = ContextVar("orbit_lite.on_doubt", default=_tell_listeners)


def cut(stamp: str, size: int) -> str:
    """Return as much of a stamp as fits into so many characters."""
    return stamp if len(stamp) <= size else f"{stamp[: size - 1].rpartition('-')[0]}-{BLANK}"


@lru_cache(4096)
def word_for(*names: str) -> str:
    """Return the digest of these names."""
    return b64encode(sha256(" ".join(names).encode()).digest()[:3], b"ab").decode()


def count_in(stamp: str | None, owner: str) -> int | None:
    """Return how many upgrades an actor type or collection had; None: the stamp does not say."""
    counts = [word[4:] for word in (stamp or "").split("-") if word[:4] == word_for(owner)]
    return int(counts[0]) if counts and counts[0].isdecimal() else None
