"""What a call that comes from a scheduled call has changed. Only the callee's node knows that, and tells the caller."""

from __future__ import annotations

import enum
import re
from collections.abc import Collection
from typing import Final, NamedTuple

from orbit_lite.model import JsonText


class Effect(enum.StrEnum):
    """Each value is a mark that follows the call's result. Any reader of JSON takes it for white space."""

    #: It may have changed any actor.
    ANY = ""
    #: It has changed no actor.
    NONE = "\t"
    #: It has changed only its callee.
    OWN = "\n"
    #: It has changed only its callee, whose `state` is again what it was before the calling method changed it.
    OWN_UNDO = "\r"
    #: The same, but other methods that the scheduled call has reached had changed the callee.
    SHARED_UNDO = "\t\r"
    #: It may have changed any actor, and has put back the `state` of one that other methods had changed.
    ANY_UNDO = " "
    #: It has changed the actors whose list precedes this mark. Such a list may also precede ANY_UNDO.
    LISTED = "\t "


class OwnChange(NamedTuple):
    """What a method that has returned has changed in its own actor.

    Attributes:
        before: the encoded state before the method; None if it was deleted.
        has_written: whether it has changed anything beside the state, such as a collection.
        has_scheduled: whether it has scheduled or cancelled a call.
    """

    before: bytes | None
    after: bytes | None
    has_written: bool
    has_scheduled: bool


#: For speed: a global is faster to read than a member of an enum.
ANY: Final = Effect.ANY
#: The hexadecimal digits of an actor's digest that a list of changed actors keeps.
REACH_SIZE: Final = 8
_MAX_LISTED: Final = 32
_BY_MARK: Final = {effect.value: effect for effect in Effect}
#: A list has the bits of the digests, and ends with CR.
_LIST: Final = re.compile(r"([\t\n]+)\r\t? ")
_TO_SPACE, _TO_BITS = str.maketrans("01", "\t\n"), str.maketrans("\t\n", "01")


def mark_of(result: JsonText) -> str:
    """Return the white space that ends a result."""
    mark = result[len(result.rstrip()) :]
    return mark if isinstance(mark, str) else mark.decode()


def effect_of(result: str) -> Effect:
    """Return the effect whose mark ends a result."""
    return _BY_MARK.get(result[-2:]) or _BY_MARK.get(result[-1:], ANY)


def wide_mark(actors: Collection[str] | None, *, has_undone: bool) -> str:
    """Return the mark of a call that has changed the actors with these digests, or unknown actors."""
    if not actors or len(actors) > _MAX_LISTED:
        return Effect.ANY_UNDO if has_undone else ANY
    bits = "".join(f"{int(actor, 16):0{4 * REACH_SIZE}b}" for actor in sorted(actors))
    return f"{bits.translate(_TO_SPACE)}\r{Effect.ANY_UNDO if has_undone else Effect.LISTED}"


def listed_actors(result: str) -> set[str]:
    """Return the digests that a result's mark lists."""
    found = _LIST.fullmatch(mark_of(result))
    bits, size = found[1].translate(_TO_BITS) if found else "", 4 * REACH_SIZE
    return {f"{int(bits[start : start + size], 2):0{REACH_SIZE}x}" for start in range(0, len(bits), size)}
