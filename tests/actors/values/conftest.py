"""The markers of all tests in this folder."""

import pytest

pytestmark = pytest.mark.pypy
