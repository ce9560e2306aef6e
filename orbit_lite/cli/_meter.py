"""Shows on stderr how far long work on a file has come."""

from __future__ import annotations

import sys
from time import monotonic

from orbit_lite.cli.output import is_terminal, unescaped

__all__ = ["Meter"]

#: Seconds between two reports: on a terminal, which shows them in one line, and in a log.
_ON_TERMINAL, _IN_LOG = 0.25, 5.0


class Meter:
    """A context manager. Quick work shows nothing, and neither does a command with --json."""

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
