"""The markers of all tests in this folder, and their fixtures."""

import gc
import sys

import pytest

pytestmark = [pytest.mark.pypy, pytest.mark.plain]


@pytest.fixture
def usual_collector():
    """Collect garbage as often as a served node does."""
    if sys.implementation.name != "cpython":
        pytest.skip("PyPy calls no collection hooks")
    before = gc.get_threshold()
    gc.set_threshold(20_000, 10, 10)
    yield
    gc.set_threshold(*before)
