"""Print the output of commands on stdout: tables and lines for people, JSON for programs.

Only terminals get styles, and not if NO_COLOR is set (no-color.org). In a pipe, lines are as long as their content,
without trailing spaces. `errors.quote` keeps a peer's text on one line, and `Escaping` keeps the control characters
of any text from the terminal.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, TextIO

from orbit_lite._base.text import takes_unicode
from orbit_lite.errors import escaped, quote

if TYPE_CHECKING:
    from rich.console import Console


#: A heading. A leading ">" indicates a column of numbers, which is aligned to the right.
Column = str

_PIPE_WIDTH = 1_000_000


class Escaping:
    """A wrapper for stdout or stderr that escapes control characters, so that no text can drive the terminal."""

    def __init__(self, stream: TextIO) -> None:
        self.stream = stream

    def write(self, text: str) -> int:
        """Write the text, and return its length."""
        self.stream.write(escaped(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


def unescaped(stream: TextIO) -> TextIO:
    """Return the stream inside an `Escaping` wrapper, for writing the program's own styles and cursor movements."""
    return getattr(stream, "stream", stream)


def is_terminal(stream: TextIO | None = None) -> bool:
    """Return whether the stream, by default stdout, is a terminal."""
    return (stream or sys.stdout).isatty()


def console(*, stderr: bool = False) -> Console:
    """Return a console that prints text without interpreting markup."""
    from rich.console import Console

    stream = unescaped(sys.stderr if stderr else sys.stdout)
    return Console(
        file=stream,
        color_system="auto" if is_terminal(stream) and not os.environ.get("NO_COLOR") else None,
        width=None if is_terminal(stream) else _PIPE_WIDTH,
        markup=False,
        emoji=False,
        highlight=False,
        soft_wrap=True,
    )


def json_text(value: object, *, indent: int | None = 2, stream: TextIO | None = None) -> str:
    """Return a value as JSON text that reads back the same from a stream, by default stdout."""
    return escaped(json.dumps(value, ensure_ascii=not takes_unicode(stream or sys.stdout), indent=indent))


def print_json(value: object, *, indent: int | None = 2) -> None:
    """Print a value as one JSON document. With `indent=None`, print it on one line."""
    print(json_text(value, indent=indent))


def print_table(columns: Sequence[Column], rows: Iterable[Sequence[object]], *, empty: str = "nothing") -> None:
    """Print rows under headings, or `empty` if there are none.

    On a narrow terminal, text wraps between words. If even single words do not fit, each row is one long line, so that
    words and numbers stay whole.
    """
    from rich.cells import cell_len
    from rich.table import Table
    from rich.text import Text

    lines = [[quote(str(cell), 500) for cell in row] for row in rows]
    if not lines:
        print(empty)
        return
    table = Table(box=None, padding=(0, 2, 0, 0), header_style="bold")
    for column, cells in zip(columns, zip(*lines, strict=True), strict=True):
        name, is_number = column.lstrip(">"), column.startswith(">")
        longest = max(cell_len(word) for text in (name, *cells) for word in text.split() or [""])
        table.add_column(name, justify="right" if is_number else "left", no_wrap=is_number, min_width=longest)
    for line in lines:
        table.add_row(*map(Text, line))
    out = console()
    out.width += 2  # for the last column's padding, which is stripped; older versions of rich miscount `pad_edge`
    if sum(column.min_width or 0 for column in table.columns) + 2 * len(columns) > out.width:
        out.width = _PIPE_WIDTH
    with out.capture() as capture:
        out.print(table)
    print("\n".join(line.rstrip() for line in capture.get().splitlines()), file=unescaped(sys.stdout))


def print_pairs(pairs: Iterable[tuple[str, object]]) -> None:
    """Print names and values in two columns."""
    shown = [(name, quote(str(value), 2000)) for name, value in pairs]
    width = max((len(name) for name, _ in shown), default=0)
    for name, value in shown:
        print(f"{name:<{width}}  {value}")
