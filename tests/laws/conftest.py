"""Each law is one short test, which runs on every path."""

import pytest

pytestmark = pytest.mark.pypy
