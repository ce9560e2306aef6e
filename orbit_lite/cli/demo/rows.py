"""Read the demo's input: a CSV file becomes transfers and rejected rows, each with its line numbers.

The format is RFC 4180, with commas, semicolons or tabs between the fields. The header is the first row that names the
columns `from`, `to`, `amount` and optionally `note`, in any order and case. Other columns, empty rows and a title above
the header are ignored. Names are compared in their composed form (NFC), so `Zoë` is one account however it was typed.

For any bytes, the result is either ParseError, because they are no UTF-8 or have no usable header, or a sheet in which
each of the remaining rows occurs once. This module never guesses. If a quote stays open to the end of the file,
everything after it is one rejected row: text inside a quoted note must not be read as a transfer.
"""

from __future__ import annotations

import csv
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from orbit_lite._base.text import decode, trim
from orbit_lite.cli.demo.money import parse_cents
from orbit_lite.errors import ParseError, quote

#: In characters, not bytes. Names become actor keys and appear in tables; notes are sent with every call.
NAME_LIMIT = 200
NOTE_LIMIT = 4_000

_REQUIRED = ("from", "to", "amount")
_SEPARATORS = ",;\t"
#: Most rows above the header.
_TITLES = 20
_DECIMAL_COMMA = re.compile("[0-9]+,[0-9]{1,2}")
_CONTROL = re.compile("[\x00-\x1f\x7f]")


@dataclass(frozen=True, slots=True)
class Transfer:
    """A valid row of the input: a transfer of money between two accounts.

    Attributes:
        line: the number of the row's first line, counted from 1.
        amount: the amount in cents.
    """

    line: int
    sender: str
    receiver: str
    amount: int
    note: str = ""


@dataclass(frozen=True, slots=True)
class Rejection:
    """A row of the input that is not a valid transfer.

    Attributes:
        first: the number of the row's first line.
        last: the number of its last line.
        text: the beginning of the row, printable on one line.
    """

    first: int
    last: int
    reason: str
    text: str


@dataclass(frozen=True, slots=True)
class Sheet:
    """The parsed input file: its transfers and its rejected rows, each in the order of the file."""

    transfers: tuple[Transfer, ...]
    rejections: tuple[Rejection, ...]

    @property
    def accounts(self) -> list[str]:
        """All accounts in the transfers, in order of first mention."""
        return list(dict.fromkeys(name for row in self.transfers for name in (row.sender, row.receiver)))


@dataclass(frozen=True, slots=True)
class _Row:
    """A row of the CSV file, split into fields.

    Attributes:
        problem: why the row could not be read. `fields` is empty then.
    """

    first: int
    last: int
    text: str
    fields: tuple[str, ...]
    problem: str = ""


def read_sheet(data: bytes) -> Sheet:
    """Parse the demo's CSV file into money transfers and rejected rows.

    Raises ParseError if the file is no UTF-8, or if the header row is missing, unreadable or lacks a required column.
    """
    try:
        text = decode(data)
    except ValueError as error:
        raise ParseError(f"the input {error}") from error
    separator, header = _header(text)
    columns = _columns(header)
    transfers, rejections = [], []
    for row in _scan(text, separator):
        try:
            if row.first > header.first:
                transfers.append(_transfer(row, columns, separator))
            elif row.first < header.first and sum(bool(trim(field)) for field in row.fields) >= len(_REQUIRED):
                raise ParseError(f"it stands above the header, line {header.first}")
        except ParseError as error:
            rejections.append(Rejection(row.first, row.last, error.message, quote(row.text, 60)))
    return Sheet(tuple(transfers), tuple(rejections))


def _header(text: str) -> tuple[str, _Row]:
    """Return the field separator and the header row of a CSV text.

    Each separator is tried on the first rows. The row that names the most required columns wins, and the earliest row
    wins a tie.
    """
    rows = [(separator, row) for separator in _SEPARATORS for row in islice(_scan(text, separator), _TITLES + 1)]
    if not rows:
        raise ParseError(f"the input is empty: its first row must name the columns {', '.join(_REQUIRED)} and note")
    return max(rows, key=lambda found: (len({*_REQUIRED} & {*_names(found[1])}), -found[1].first))


# ---------------------------------------------------------------- text → rows


def _scan(text: str, separator: str) -> Iterator[_Row]:
    """Split CSV text into rows, and yield those that are not empty.

    The rows' line numbers are those that an editor shows: a newline inside a quoted field counts, too.
    """
    # At its limit, the reader would go on in the middle of a quoted field, and take the rest for rows.
    csv.field_size_limit(max(csv.field_size_limit(), len(text) + 1))
    lines = text.split("\n")
    trimmed = (line.rstrip(" ") + "\n" for line in lines)  # the reader takes no blank behind a quote
    reader = csv.reader(trimmed, delimiter=separator, skipinitialspace=True, strict=True)
    while reader.line_num < len(lines):
        first = reader.line_num + 1
        fields: tuple[str, ...] = ()
        problem = ""
        try:
            fields = tuple(next(reader))
        except csv.Error as error:
            problem = f"a quote is never closed, or has text behind it ({quote(str(error))})"
        if problem or any(map(trim, fields)):
            yield _Row(first, reader.line_num, "\n".join(lines[first - 1 : reader.line_num]), fields, problem)


# ---------------------------------------------------------------- rows → transfers


def _names(row: _Row) -> list[str]:
    return [trim(name).lower() for name in row.fields]


def _columns(header: _Row) -> list[str]:
    if header.problem:
        raise ParseError(f"the header, line {header.first}: {header.problem}")
    names = _names(header)
    missing = [name for name in _REQUIRED if name not in names]
    if missing:
        raise ParseError(
            f"the header, line {header.first}, lacks {_listed(missing)}: it reads {quote(header.text, 60)!r}; "
            f"it must name the columns {', '.join(_REQUIRED)} and note, with commas, semicolons or tabs between them"
        )
    doubled = [name for name in (*_REQUIRED, "note") if names.count(name) > 1]
    if doubled:
        raise ParseError(f"the header, line {header.first}, names {_listed(doubled)} more than once")
    return names


def _listed(names: Sequence[str]) -> str:
    return " and ".join(f"the column {name!r}" for name in names)


def _transfer(row: _Row, columns: Sequence[str], separator: str) -> Transfer:
    if row.problem:
        raise ParseError(row.problem)
    if len(row.fields) != len(columns):
        raise ParseError(f"{len(row.fields)} columns where the header has {len(columns)}")
    fields = dict(zip(columns, row.fields, strict=True))
    sender = _name("from", fields["from"])
    receiver = _name("to", fields["to"])
    written = trim(fields["amount"])
    has_decimal_comma = separator != "," and _DECIMAL_COMMA.fullmatch(written)  # the reason for another separator
    amount = parse_cents(written.replace(",", ".") if has_decimal_comma else written)
    if sender == receiver:
        raise ParseError(f"from and to are the same account, {quote(sender, 40)!r}")
    note = fields.get("note", "")
    if len(note) > NOTE_LIMIT:
        raise ParseError(f"the note has {len(note):,} characters, at most {NOTE_LIMIT:,} are taken")
    return Transfer(row.first, sender, receiver, amount, note)


def _name(column: str, field: str) -> str:
    name = unicodedata.normalize("NFC", trim(field.strip()))
    if not name:
        raise ParseError(f"{column} is empty")
    if len(name) > NAME_LIMIT:
        raise ParseError(f"{column} has {len(name):,} characters, at most {NAME_LIMIT} are taken")
    if control := _CONTROL.search(name):
        raise ParseError(f"{column} holds the control character U+{ord(control[0]):04X}")
    return name
