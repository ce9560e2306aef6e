"""docs/reference/messages.md agrees with the code."""

from __future__ import annotations

from pathlib import Path

from orbit_lite.codec import DecodeError, EncodeError
from orbit_lite.codec.json import JsonError

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "messages.md").read_text(encoding="utf-8")


def test_the_codes_are_those_of_the_errors() -> None:
    for error in (DecodeError, EncodeError, JsonError):
        assert f"| `{error.__name__}` {error.orb_code} |" in PAGE, (
            f"give {error.__name__} its code {error.orb_code} in the table of docs/reference/messages.md"
        )
