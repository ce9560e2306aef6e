"""Split the encoder and the decoder of a class with very many fields into parts, which are compiled on first use.

Such a class is *wide*. A message of it usually sets few fields, so most parts are never run, and never compiled.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from orbit_lite.codec.plan import MessagePlan

#: With up to this many fields, a test for each field costs less than the choice of parts.
_MOST_IN_ONE = 128

_FIELDS_IN_A_PART = 32


class Parts(NamedTuple):
    """A placeholder among the globals of compiled code, for the functions of all parts by their numbers.

    Attributes:
        source: returns the source of a part's function, and the values of its free names.
    """

    source: Callable[[int], tuple[str, dict[str, object]]]


def parts_of(plan: MessagePlan, first: int = 0) -> Sequence[range]:
    """Return the indexes of each part's fields, from the index `first` on. Only a wide class has parts."""
    count = len(plan.fields)
    if count <= _MOST_IN_ONE:
        return ()
    return [range(start, min(start + _FIELDS_IN_A_PART, count)) for start in range(first, count, _FIELDS_IN_A_PART)]
