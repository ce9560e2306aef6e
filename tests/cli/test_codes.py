"""The catalogue of errors; `tests/architecture/test_stable_codes.py` compares it with the classes."""

from __future__ import annotations

import pytest

from orbit_lite.cli.codes import CODES

pytestmark = pytest.mark.repeated(by="oldest")


def test_each_text_is_whole_sentences() -> None:
    for code, explanation in CODES.items():
        for text in explanation[1:]:
            assert not text or text.endswith((".", "?")), f"{code}: {text}"
            assert "  " not in text, f"{code}: {text}"
