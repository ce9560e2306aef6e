"""Output that many commands share: results, warnings, questions, progress, and notes on truncated listings.

No listing is truncated silently: a command asks for one item more than it shows, and prints a note if that item came.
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
    """Return how many items a listing shows, given the value of --limit: 100 by default, and at most 9,999."""
    return min(limit or _USUAL, _MOST)


def tell_more(shown: int, *, as_json: bool) -> None:
    """Print a note that more items exist than the `shown` items of a listing."""
    tell_cut("more follow" + (": raise --limit" if shown < _MOST else ", but a node lists no more"), as_json=as_json)


def tell_cut(note: str, *, as_json: bool) -> None:
    """Print a note about the items that a listing leaves out. With --json, the note goes to stderr."""
    print(f"… {note}", file=sys.stderr if as_json else sys.stdout)


def print_result(document: object, text: str, *, as_json: bool) -> None:
    """Print a command's result: `document` as JSON if `as_json` is true, else `text`."""
    print(json_text(document) if as_json else text)


def warn(*warnings: str) -> None:
    """Print warnings on stderr."""
    for warning in warnings:
        print(f"warning: {warning}", file=sys.stderr)


def confirm(question: str) -> bool:
    """Ask a yes-or-no question on the terminal, and return the answer. Return False if stdin is not a terminal."""
    return is_terminal(sys.stdin) and click.confirm(question, err=True)


def counted(number: int, one: str) -> str:
    """Return a number with the singular noun `one` or its plural, such as "1 actor" or "1,200 actors"."""
    return f"{number:,} {one}{'' if number == 1 else 's'}"


def actor_document(actor: AddressableReference) -> dict[str, Json]:
    """Return an actor's type, key and kind of key as a JSON object."""
    return {"type": actor.addressable_type, "key": actor.key.value, "key_kind": actor.key.kind.name.lower()}


class Meter:
    """A context manager that shows progress on stderr. Quick work shows nothing, and neither does --json."""

    def __init__(self, *, as_json: bool) -> None:
        self._is_terminal = is_terminal(sys.stderr)
        self._interval = float("inf") if as_json else _ON_TERMINAL if self._is_terminal else _IN_LOG
        self._next = float("inf")
        self._width = 0

    def __call__(self, doing: str, done: int = 0, total: int = 0) -> None:
        """Show the current activity with its progress, unless the last report was too recent.

        Args:
            done: the bytes that are done. 0 shows no amount.
            total: the bytes in all, or 0 if that is unknown.
        """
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
        """Erase the progress line from the terminal."""
        if self._width:
            self._show("")
