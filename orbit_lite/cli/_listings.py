"""No listing is cut silently: a verb asks for one item more than it shows, and says if that one came."""

from __future__ import annotations

import sys

__all__ = ["shown_of", "tell_cut", "tell_more"]

_USUAL = 100
#: A node puts 10,000 items into one answer at most.
_MOST = 9_999


def shown_of(limit: int | None) -> int:
    """Return how many items to show for a --limit."""
    return min(limit or _USUAL, _MOST)


def tell_more(shown: int, *, as_json: bool) -> None:
    """Say that a node has more items than these."""
    tell_cut("more follow" + (": raise --limit" if shown < _MOST else ", but a node lists no more"), as_json=as_json)


def tell_cut(note: str, *, as_json: bool) -> None:
    """Say what a listing leaves out. Beside JSON, that goes to stderr."""
    print(f"… {note}", file=sys.stderr if as_json else sys.stdout)
