"""The pages of docs/reference/ say what the code says."""

from __future__ import annotations

import re

import pytest
import python_reference

import reference
from tests import needs

pytestmark = needs.current_click


@pytest.mark.parametrize("name", reference.PAGES)
def test_a_page_is_up_to_date(name: str) -> None:
    page = reference.FOLDER / name
    assert page.read_text(encoding="utf-8") == reference.written(page), (
        "run `python scripts/reference.py`, and commit what it writes"
    )


def test_the_commands_page_has_no_hidden_option_and_no_bound_that_nobody_reaches():
    assert re.findall(r"\| `` \||WHOLE NUMBER|<=\d{10}", reference.all_commands()) == []


def test_the_python_reference_has_what_users_implement_or_get_but_nothing_internal():
    headings = set(re.findall(r"heading: (\w+)", "".join(map(python_reference.page, python_reference.TITLES))))
    assert headings >= {"StateMachine", "LargeStateMachine", "Resource", "SqliteLogStore", "Query", "Subscription"}
    assert not headings & {"RaftCore", "PeerStreams"}
