"""What many verbs say in the same way: results, warnings, questions, and what a listing leaves out.

No listing is cut silently: a verb asks for one item more than it shows, and says if that one came.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.output import is_terminal, json_text

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference, Json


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


def print_result(document: object, text: str, *, as_json: bool) -> None:
    """Print a result: the document for programs, or the text for people."""
    print(json_text(document) if as_json else text)


def warn(*warnings: str) -> None:
    """Print warnings on stderr."""
    for warning in warnings:
        print(f"warning: {warning}", file=sys.stderr)


def confirm(question: str) -> bool:
    """Return whether a person at a terminal says yes."""
    return is_terminal(sys.stdin) and click.confirm(question, err=True)


def counted(number: int, one: str) -> str:
    """Return a number with its noun."""
    return f"{number:,} {one}{'' if number == 1 else 's'}"


def actor_document(actor: AddressableReference) -> dict[str, Json]:
    """Return the name of an actor as JSON."""
    return {"type": actor.addressable_type, "key": actor.key.value, "key_kind": actor.key.kind.name.lower()}
