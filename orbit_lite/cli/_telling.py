"""What many verbs say in the same way: results, warnings, questions, progress, and what a listing leaves out.

No listing is cut silently: a verb asks for one item more than it shows, and says if that one came.
"""

from __future__ import annotations

import sys
from time import monotonic
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.output import is_terminal, json_text, unescaped

if TYPE_CHECKING:
    from orbit_lite.model import AddressableReference, Json


_USUAL = 100
#: A node puts 10,000 items into one answer at most.
_MOST = 9_999
#: Seconds between two reports: on a terminal, which shows them in one line, and in a log.
_ON_TERMINAL, _IN_LOG = 0.25, 5.0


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


class Meter:
    """A context manager that shows progress on stderr. Quick work shows nothing, and neither does --json."""

    def __init__(self, *, as_json: bool) -> None:
        self._is_terminal = is_terminal(sys.stderr)
        self._interval = float("inf") if as_json else _ON_TERMINAL if self._is_terminal else _IN_LOG
        self._next = float("inf")
        self._width = 0

    def __call__(self, doing: str, done: int = 0, total: int = 0) -> None:
        """Report bytes. total: 0 if unknown."""
        if (now := monotonic()) < self._next:
            return
        self._next = now + self._interval
        text = doing + (f" {done / 1e6:,.1f} MB" if done else "") + (f", {done * 100 // total} %" if total else "")
        if self._is_terminal:
            self._show(text)
        else:
            print(text, file=sys.stderr)

    def _show(self, text: str) -> None:
        print(f"\r{text:<{self._width}}\r", end="", file=unescaped(sys.stderr), flush=True)
        self._width = len(text)

    def __enter__(self) -> Meter:
        self._next = monotonic() + self._interval
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def clear(self) -> None:
        """Take the report off the terminal."""
        if self._width:
            self._show("")
