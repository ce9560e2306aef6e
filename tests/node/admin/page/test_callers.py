"""Whom the admin port answers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.node.admin.page.callers import is_from_elsewhere, is_our_name


@pytest.mark.parametrize(
    "host",
    [
        "localhost",
        "localhost:8080",
        "LOCALHOST.",
        "one.localhost:80",
        "127.0.0.1:8080",
        "[::1]:8080",
        "10.0.0.7",
        "db-1",
    ],
)
def test_addresses_localhost_and_own_names_are_ours(host: str) -> None:
    assert is_our_name(host, {"db-1"})


@pytest.mark.parametrize(
    "host", ["", "evil.example", "localhost.evil.example", "127.0.0.1.evil.example", "[::1", "[x]"]
)
def test_a_name_that_leads_here_by_the_will_of_its_owner_is_not_ours(host: str) -> None:
    """DNS rebinding: a page of evil.example lets its own name lead to 127.0.0.1."""
    assert not is_our_name(host, {"db-1"})


@given(st.text())
def test_any_header_has_an_answer(host: str) -> None:
    assert is_our_name(host, ()) in (True, False)


@pytest.mark.parametrize("site", ["same-origin", "none", ""])
def test_own_pages_and_programs_do_not_come_from_elsewhere(site: str) -> None:
    assert not is_from_elsewhere(site, "empty")


@pytest.mark.parametrize("site", ["cross-site", "same-site"])
def test_pages_of_other_sites_may_link_but_not_ask(site: str) -> None:
    assert [is_from_elsewhere(site, kind) for kind in ("document", "iframe", "image", "empty", "")] == [
        False,
        *[True] * 4,
    ]
