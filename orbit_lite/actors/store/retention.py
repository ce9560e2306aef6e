"""How long the store keeps results. Time is divided into numbered *spans*, and all results of one span expire together.

A result is saved under the present span. A lasting result, that of a transaction whose id a user has chosen, is saved
under a span that lies a day ahead, and so expires a day later.

The answer to a call with a key must not last that long. If its exception did, no retry could succeed for a day. If only
its result did, a late retry would skip a debit that the step has refunded, and make the credit that had failed.
"""

from __future__ import annotations

from typing import Final

from orbit_lite.actors.store.answers import LASTING, RESTORED_LASTING
from orbit_lite.model.records import ANSWERS_KEPT

SPAN_MS: Final = int(ANSWERS_KEPT * 1000 / 2)
_DAY: Final = 86_400_000 // SPAN_MS
#: Lasting results use only the multiples of this number as spans, since a look-up may have to search each span.
_STEP: Final = _DAY // 4


def span_of(id: str, result: str | None, now: int) -> int:
    """Return the span under which the result of a transaction, or a note about it, is saved during the span `now`."""
    is_lasting = id == RESTORED_LASTING or (result is not None and result.endswith(LASTING))
    return _lasting_span(now) if is_lasting else now


def lasting_spans(now: int) -> range:
    """Return the spans after `now` that may have lasting results, the latest first."""
    return range(_lasting_span(now), now, -_STEP)


def _lasting_span(now: int) -> int:
    return (now + _DAY) // _STEP * _STEP + _STEP
