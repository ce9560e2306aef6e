"""These tests run on every system. Where one cannot have the real thing, it imitates the rule that matters."""

import pytest

pytestmark = pytest.mark.repeated(by="systems")
