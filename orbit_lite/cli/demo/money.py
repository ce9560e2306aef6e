"""Amounts of money: integers of cents in code, decimal text with up to two places in files. Nothing is ever rounded."""

from __future__ import annotations

from decimal import Decimal, InvalidOperation

from orbit_lite.errors import ParseError, quote

#: Largest single amount, one billion. Sums of ten thousand such amounts are still exact as doubles, which JSON may use.
MAX_CENTS = 1_000_000_000_00


def parse_cents(text: str) -> int:
    """Parse `12`, `12.5` or `12.50` as cents, 1..MAX_CENTS. Raises ParseError, which says what is wrong."""
    try:
        amount = Decimal(text)
    except (InvalidOperation, ValueError):  # PyPy raises the second for thousands of digits
        amount = Decimal("NaN")
    # The dot in 1.230 may separate thousands, and a spreadsheet has rounded 1.23E+08.
    if amount.as_tuple().exponent not in (0, -1, -2):
        problem = "write it with at most two decimals and without separators, such as 1234.50"
    elif not 0 < amount <= MAX_CENTS // 100:
        problem = f"must be more than 0 and at most {format_cents(MAX_CENTS)}"
    else:
        return int(amount * 100)
    raise ParseError(f"amount {quote(text, 40)!r}: {problem}")


def format_cents(cents: int) -> str:
    """Return cents as text with two decimals and thousands separators: `-1,234.50`."""
    whole, rest = divmod(abs(cents), 100)
    return f"{'-' if cents < 0 else ''}{whole:,}.{rest:02}"
