"""Calls over plain HTTP. The tests marked `both_carriers` in the other folders check the rules of a call on it."""

import pytest

pytestmark = [pytest.mark.uvloop, pytest.mark.eager]
