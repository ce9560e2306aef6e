"""The demo's report, and when it calls a run successful."""

from __future__ import annotations

import json
import re
from dataclasses import replace

import pytest

from orbit_lite.cli.demo.play import Kill, Result
from orbit_lite.cli.demo.report import Report, document, print_report
from orbit_lite.cli.demo.rows import Rejection, Sheet, Transfer

ROWS = (
    Transfer(2, "Ada", "Žofie", 1_250),
    Transfer(3, "Žofie", "Ada", 200_000),  # more than Žofie has
    Transfer(7, "Žofie", "Ada", 250),
)
RESULT = Result(
    ended=3,
    refused={ROWS[1]: "insufficient funds"},
    kills=[
        Kill("node-2", was_leader=True, ended=1, seconds=3.04),
        Kill("node-1", was_leader=False, ended=2, seconds=2),
    ],
    balances={"Ada": 99_000, "Žofie": 101_000},
    rates=(812.4, 790.0),
    slowest=3.04,
    seconds=2.0,
)
GOOD = Report("sample", Sheet(ROWS, (Rejection(4, 6, "a quote is opened", 'x,"'),)), 100_000, RESULT)


def altered(**changes: object) -> Report:
    return replace(GOOD, result=replace(RESULT, **changes))  # type: ignore[arg-type]  # fields of Result


def test_a_run_is_a_success_if_each_balance_is_that_of_the_file_read_from_top_to_bottom() -> None:
    assert GOOD.is_success


@pytest.mark.parametrize(
    ("report", "verdict"),
    [
        (altered(balances={"Ada": 99_000, "Žofie": 101_001}), "Money is NOT conserved: the accounts hold 2,000.01"),
        (altered(balances={"Ada": 98_999, "Žofie": 101_001}), "2 balances are WRONG: Ada, Žofie."),
        (altered(failed={ROWS[2]: "no majority"}), "Failed transfers: 1"),
    ],
    ids=["a cent too much", "a transfer lost", "a transfer without an end"],
)
def test_anything_amiss_is_no_success(report: Report, verdict: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert not report.is_success
    print_report(report)
    assert verdict in capsys.readouterr().out


def test_the_report_ends_with_whether_money_is_conserved(capsys: pytest.CaptureFixture[str]) -> None:
    print_report(GOOD)
    text = capsys.readouterr().out
    assert re.search("\n *4-6 +a quote is opened +x", text)
    assert re.search("\n *3 +insufficient funds +Žofie → Ada 2,000.00\n", text)
    assert text.endswith(
        "4 rows in 2.0 s: 2 done, 1 refused, 1 bad\n"
        "node-2 led and was killed after 1 transfers; those that ran then ended within 3.0 s. It started again.\n"
        "node-1 was killed after 2 transfers; those that ran then ended within 2.0 s.\n"
        "812 transfers a second before the first kill, 790 after the last recovery; the slowest took 3.0 s.\n"
        "Money is conserved: 2 accounts hold 2,000.00, and each balance is right.\n"
    )


def test_the_json_has_every_row_once() -> None:
    told = json.loads(json.dumps(document(GOOD)))
    rows = told["rows"]
    assert rows.pop("total") == sum(rows.values()) == 4
    assert told["refused"] == [{"line": 3, "reason": "insufficient funds", "row": "Žofie → Ada 2,000.00"}]
    assert told["money"] == {"opening": 100_000, "expected": 200_000, "found": 200_000}
    assert told["kills"][0] == {
        "node": "node-2",
        "was_leader": True,
        "transfers_ended": 1,
        "seconds_to_recover": 3.04,
    }


def test_long_lists_are_cut_unless_all_is_asked_for(capsys: pytest.CaptureFixture[str]) -> None:
    rejections = tuple(Rejection(line, line, "bad", "x") for line in range(2, 102))
    many = replace(
        altered(balances={f"account {number}": number for number in range(50)}), sheet=Sheet(ROWS, rejections)
    )
    print_report(many)
    short = capsys.readouterr().out
    assert "… 40 more, --all prints them" in short
    assert "… 85 more, --all prints them" in short
    print_report(many, everything=True)
    assert "--all" not in capsys.readouterr().out
