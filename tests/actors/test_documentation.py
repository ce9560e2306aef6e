"""The numbers in the guide and the reference on actors are those of the code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from orbit_lite.actors import ActorConfig

pytestmark = pytest.mark.pypy

DOCS = Path(__file__).parents[2] / "docs"
DOCUMENT = "".join((DOCS / folder / "actors.md").read_text(encoding="utf-8") for folder in ("app", "reference"))


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("idle_timeout", "5 minutes"),
        ("invocation_timeout", "30 s"),
        ("max_addressables", "100,000"),
    ],
)
def test_the_defaults_in_the_text_are_those_of_the_code(name: str, shown: str) -> None:
    number, _, unit = shown.replace(",", "").partition(" ")
    factor = {"": 1, "s": 1, "minutes": 60}[unit]
    assert getattr(ActorConfig(), name) == int(number) * factor, (
        f"give the new default of {name} here, in docs/app/actors.md and in docs/reference/actors.md"
    )
    text = DOCUMENT.replace("\n", " ").replace("`ActorConfig.", "`")
    assert re.search(rf"`{name}`[^`]*?{shown}|{shown}[^`]*?`{name}`", text), (
        f"give {name} as {shown} in docs/app/actors.md or docs/reference/actors.md"
    )
