"""The result of the demo, as JSON and as text, and whether it is a success."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from orbit_lite._base.caches import cached_property
from orbit_lite.cli.demo.money import format_cents
from orbit_lite.cli.demo.play import Result
from orbit_lite.cli.demo.rows import Sheet, Transfer
from orbit_lite.cli.output import print_table
from orbit_lite.errors import quote
from orbit_lite.model import Json

_SHOWN_ACCOUNTS = 5  # this many of the richest accounts, and as many of the poorest
_SHOWN_ROWS = 15


@dataclass(frozen=True)
class Report:
    """The demo's input and outcome, from which it derives whether all balances are right.

    Attributes:
        source: the name of the input.
        opening: the cents in each account at the start.
        limit: the most cents that the receiving account may have after a transfer, or None.
    """

    source: str
    sheet: Sheet
    opening: int
    result: Result
    limit: int | None = None

    @cached_property
    def right_balances(self) -> dict[str, int]:
        """The balances that result from applying the file's rows in order."""
        cents = dict.fromkeys(self.sheet.accounts, self.opening)
        for row in self.sheet.transfers:
            fits = self.limit is None or cents[row.receiver] + row.amount <= self.limit
            if row.amount <= cents[row.sender] and fits:
                cents[row.sender] -= row.amount
                cents[row.receiver] += row.amount
        return cents

    @property
    def expected(self) -> int:
        """The sum of all opening balances, in cents. Transfers must leave this sum unchanged."""
        return self.opening * len(self.sheet.accounts)

    @property
    def found(self) -> int:
        """Cents in all accounts at the end."""
        return sum(self.result.balances.values())

    @property
    def wrong(self) -> list[str]:
        """The names of the accounts whose final balance differs from the expected balance in `right_balances`."""
        return [name for name, cents in self.right_balances.items() if self.result.balances.get(name) != cents]

    @property
    def is_success(self) -> bool:
        """Whether each transfer was done or refused, and all balances are right."""
        return not self.result.failed and not self.wrong

    @property
    def counts(self) -> dict[str, int]:
        """The number of input rows with each outcome.

        The keys are "done", "refused" (by the bank), "bad" (the row is no valid transfer) and "failed" (outcome
        unknown).
        """
        result = self.result
        done = result.ended - len(result.refused) - len(result.failed)
        bad = len(self.sheet.rejections)
        return {"done": done, "refused": len(result.refused), "bad": bad, "failed": len(result.failed)}


def _text(row: Transfer) -> str:
    return quote(f"{row.sender} → {row.receiver} {format_cents(row.amount)}", 100)


def document(report: Report) -> Json:
    """Return the report as JSON. Amounts are integers of cents."""
    result = report.result
    before, after = result.rates or (None, None)
    return {
        "source": report.source,
        "success": report.is_success,
        "seconds": round(result.seconds, 3),
        "slowest_seconds": round(result.slowest, 3),
        "transfers_per_second": {"before_kill": before, "after_recovery": after},
        "rows": {"total": sum(report.counts.values()), **report.counts},
        "money": {"opening": report.opening, "expected": report.expected, "found": report.found},
        "balances": dict(result.balances),
        "wrong_balances": list[Json](report.wrong),
        "bad_rows": [
            {"line": row.first, "last_line": row.last, "reason": row.reason, "row": row.text}
            for row in report.sheet.rejections
        ],
        "refused": _rows(result.refused),
        "failed": _rows(result.failed),
        "kills": [
            {
                "node": kill.node,
                "was_leader": kill.was_leader,
                "transfers_ended": kill.ended,
                "seconds_to_recover": round(kill.seconds, 3),
            }
            for kill in result.kills
        ],
    }


def _rows(rows: dict[Transfer, str]) -> Json:
    return [{"line": row.line, "reason": reason, "row": _text(row)} for row, reason in _sorted(rows)]


def _sorted(rows: dict[Transfer, str]) -> list[tuple[Transfer, str]]:
    return sorted(rows.items(), key=lambda pair: pair[0].line)


# ---------------------------------------------------------------- text


def print_report(report: Report, *, everything: bool = False) -> None:
    """Print the demo's report as text. With `everything`, print all balances and rows instead of a selection."""
    _print_balances(report, everything=everything)
    bad = [
        (str(row.first) if row.first == row.last else f"{row.first}-{row.last}", row.reason, row.text)
        for row in report.sheet.rejections
    ]
    _print_some("Bad rows", [">line", "why it is no transfer", "row"], bad, everything=everything)
    for title, rows in (("Refused transfers", report.result.refused), ("Failed transfers", report.result.failed)):
        shown = [(row.line, reason, _text(row)) for row, reason in _sorted(rows)]
        _print_some(title, [">line", "reason", "transfer"], shown, everything=everything)
    print()
    _print_verdict(report)


def _print_balances(report: Report, *, everything: bool) -> None:
    balances = sorted(report.result.balances.items(), key=lambda pair: (-pair[1], pair[0]))
    left_out = 0 if everything else max(0, len(balances) - 2 * _SHOWN_ACCOUNTS)
    shown = [(name, format_cents(cents)) for name, cents in balances]
    if left_out:
        shown[_SHOWN_ACCOUNTS : _SHOWN_ACCOUNTS + left_out] = [(f"… {left_out} more, --all prints them", "")]
    print(f"\nBalances, {format_cents(report.opening)} each at the start")
    print_table(["account", ">balance"], shown, empty="no account")


def _print_some(title: str, columns: Sequence[str], rows: Sequence[Sequence[object]], *, everything: bool) -> None:
    if rows:
        shown = rows if everything else rows[:_SHOWN_ROWS]
        print(f"\n{title}: {len(rows)}")
        print_table(columns, shown)
        if len(shown) < len(rows):
            print(f"… {len(rows) - len(shown)} more, --all prints them")


def _print_verdict(report: Report) -> None:
    result = report.result
    counts = ", ".join(f"{count:,} {name}" for name, count in report.counts.items() if count)
    print(f"{sum(report.counts.values()):,} rows in {result.seconds:.1f} s: {counts or 'nothing to do'}")
    for kill in result.kills:
        what = "led and was killed" if kill.was_leader else "was killed"
        recovered = f"those that ran then ended within {kill.seconds:.1f} s"
        again = " It started again." if kill.was_leader else ""
        print(f"{kill.node} {what} after {kill.ended:,} transfers; {recovered}.{again}")
    if result.rates is not None:
        before, after = result.rates
        rates = f"{before:,.0f} transfers a second before the first kill, {after:,.0f} after the last recovery"
        print(f"{rates}; the slowest took {result.slowest:.1f} s.")
    found, expected = format_cents(report.found), format_cents(report.expected)
    if report.found != report.expected:
        print(f"Money is NOT conserved: the accounts hold {found}, at the start it was {expected}.")
    elif report.wrong:
        print(f"{len(report.wrong):,} balances are WRONG: {quote(', '.join(report.wrong), 200)}.")
    else:
        print(f"Money is conserved: {len(result.balances):,} accounts hold {found}, and each balance is right.")
