"""Stamps: short texts beside saved values that say which classes wrote the value, and after how many upgrades.

The JSON alone does not tell this, so a value without a whole stamp may have two readings. Such a value is read as if
its class were unchanged, and `on_doubt` is called.

A stamp consists of words joined by "-". A word is a digest of four characters. It stands either for a field and its
type, or for the actor type or collection that declares a class's upgrades; then the number of upgrades follows it. A
stamp that was truncated ends with BLANK.

A stamp lies outside the JSON wherever there is room: in a run's row, an event's cursor, the key reservation of an
idempotency key, or an argument's note. So other languages and release 0.2.0 see the same JSON as without a stamp. A
state, an item, the result of a transaction, and an event whose stamp is too long for its cursor have the stamp inside
their JSON; see `actors.values.record`.

A transaction's result that is no object or list of objects has no stamp. Nor have the innermost of over 100 types in a
value, or of over four in an event that is no object or list of objects.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from contextvars import ContextVar
from hashlib import sha256
from itertools import repeat
from typing import Final

from orbit_lite._base.caches import lru_cache

#: The stamp that says nothing about a value. An empty stamp also says nothing, but with it a value that may or may not
#: have had an upgrade is refused.
BLANK: Final = "_"
#: The stamp of a caller's JSON that never matched the class, so no change of the class is to blame.
INPUT: Final = "_input"
#: A stamp that only says that the value's messages are protobuf's JSON.
PROTOBUF_JSON: Final = "json"
#: The word for `Struct.fields`. It says that release 0.9.0 has saved the value's Structs as dataclasses.
DATACLASS_STRUCT: Final = "xZbP"
#: The default stamps for the arguments of a scheduled call. An argument that needs a stamp has it as a note.
UNSTAMPED: Final = repeat(BLANK)
#: The advice to the operator of a run that has a value which may or may not have had an upgrade.
UNDECIDED: Final = "if it has, `resume` the run; if not, let the run end under code without that upgrade"
#: Called with each doubt, unless a check has set `on_doubt`. This package has no logger of its own.
doubt_listeners: Final[list[Callable[[str], None]]] = []


def _tell_listeners(doubt: str) -> None:
    for listener in doubt_listeners:
        listener(doubt)


on_doubt: ContextVar[Callable[[str], None]] = ContextVar("orbit_lite.on_doubt", default=_tell_listeners)


def cut(stamp: str, size: int) -> str:
    """Shorten a stamp (the record of which classes wrote a value) to at most `size` characters.

    A stamp consists of short hashes joined by "-", and only whole hashes are removed from its end. A shortened stamp
    ends with "_" (`BLANK`), to show that it is incomplete.
    """
    return stamp if len(stamp) <= size else f"{stamp[: size - 1].rpartition('-')[0]}-{BLANK}"


@lru_cache(4096)
def word_for(*names: str) -> str:
    """Return the four-character digest of these names, for a stamp (the record of which classes wrote a value)."""
    return b64encode(sha256(" ".join(names).encode()).digest()[:3], b"ab").decode()


def count_in(stamp: str | None, owner: str) -> int | None:
    """Return how many upgrade functions had been applied to a saved value, or None if its stamp does not say.

    Args:
        stamp: The record, saved beside the value, of which classes wrote it.
        owner: The name of the actor type or collection that declares the upgrade functions.
    """
    counts = [word[4:] for word in (stamp or "").split("-") if word[:4] == word_for(owner)]
    return int(counts[0]) if counts and counts[0].isdecimal() else None
