"""The demo's own transfers cover what can be in a file."""

from __future__ import annotations

from orbit_lite.cli.demo.rows import read_sheet
from orbit_lite.cli.demo.sample import ROWS, make_sample


def test_the_sample_has_some_thousand_transfers_and_one_row_for_each_way_to_be_bad() -> None:
    sheet = read_sheet(make_sample())
    assert len(sheet.transfers) == ROWS
    assert len(sheet.rejections) == len({rejection.reason for rejection in sheet.rejections}) == 12
    assert {"", "ש", "م", "🏳", "\u0301", "\n", '"'} <= {char for row in sheet.transfers for char in ["", *row.note]}
