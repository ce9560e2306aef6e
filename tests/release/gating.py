"""Keep the gate from growing with each release: `exhaustive` runs a slow test for the older releases."""

import pytest


def last_in_gate(cases):
    """Return the parameters of a slow test, of which the gate runs only the last."""
    *older, last = cases
    values = last if isinstance(last, tuple) else (last,)
    return [*older, pytest.param(*values, marks=pytest.mark.gate)]
