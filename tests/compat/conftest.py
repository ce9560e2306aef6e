"""Each test here uses the library as a program of an earlier release does."""

import warnings
from contextlib import contextmanager

import pytest


@pytest.fixture
def deprecated(request):
    """Return a context in which warnings must have these texts, and point at the test's own file."""

    @contextmanager
    def expect(*texts):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", DeprecationWarning)
            yield
        for text in texts:
            assert any(text in str(warning.message) for warning in caught), [str(one.message) for one in caught]
        assert {(warning.category, warning.filename) for warning in caught} == {(DeprecationWarning, str(request.path))}

    return expect
