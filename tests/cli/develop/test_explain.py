"""`orbit-lite explain`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from orbit_lite.cli.codes import CODES


@pytest.mark.parametrize("code", ["ORB-1307", "orb-1307", "1307", "PlacementUnavailable"])
def test_an_error_is_explained_by_its_code_or_its_class(orbit: Callable[..., Any], code: str) -> None:
    told = orbit("explain", code)
    assert told.out.startswith("ORB-1307 PlacementUnavailable\n\ncause  ")
    assert "\n\ncheck  `orbit-lite doctor` " in told.out
    assert "\n\nfix    Start the missing nodes again" in told.out


def test_without_a_code_all_are_listed(orbit: Callable[..., Any]) -> None:
    listed = orbit("explain").out
    assert all(code in listed for code in CODES)
    assert [error["code"] for error in orbit("explain", "--json").document] == list(CODES)


def test_scripts_get_the_parts_of_an_explanation(orbit: Callable[..., Any]) -> None:
    document = orbit("explain", "ORB-3010", "--json").document
    assert document.keys() == {"code", "name", "cause", "check", "fix"}


def test_an_unknown_code_leads_to_the_list(orbit: Callable[..., Any]) -> None:
    told = orbit("explain", "ORB-9999")
    assert told.status == 2
    assert "`orbit-lite explain` lists all" in told.err


def test_links_become_names_of_files(orbit: Callable[..., Any]) -> None:
    told = orbit("explain", "ORB-1600")
    assert "docs/reference/configuration.md lists all settings" in told.out
