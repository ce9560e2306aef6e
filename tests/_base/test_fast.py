"""Which interpreters count as known."""

import runpy
import sys
from types import SimpleNamespace

import pytest

from orbit_lite._base import fast

pytestmark = pytest.mark.pypy


@pytest.mark.parametrize(
    ("name", "version", "language", "is_known"),
    [
        ("cpython", (3, 15, 1), (3, 15), True),
        ("cpython", (3, 16, 0), (3, 16), False),
        ("pypy", (7, 3, 19), (3, 11), True),
        ("pypy", (8, 0, 1), (3, 11), True),
        ("pypy", (8, 0, 1), (3, 12), False),
        ("pypy", (8, 1, 0), (3, 11), False),
        ("graalpy", (25, 5, 5), (3, 13), False),
    ],
)
def test_an_interpreters_own_version_counts_as_well_as_its_language(monkeypatch, name, version, language, is_known):
    with monkeypatch.context() as patch:
        patch.setattr(
            sys, "implementation", SimpleNamespace(**vars(sys.implementation) | {"name": name, "version": version})
        )
        patch.setattr(sys, "version_info", language)
        patch.delattr(sys, "_xoptions")  # as on GraalPy
        names = runpy.run_path(fast.__file__)
    assert names["IS_KNOWN_PYTHON"] is is_known
