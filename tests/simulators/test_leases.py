"""Failovers under random faults. `nox -s simulate` runs 20,000 seeds."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from tests.simulators.__main__ import main
from tests.simulators.leases import run_leases


@pytest.mark.slow
def test_no_actor_runs_twice_and_no_read_is_stale_while_nodes_fail_over() -> None:
    output = CliRunner().invoke(main, ["leases", "--seeds", "20", "--jobs", "1", "--json"], catch_exceptions=False)
    found = json.loads(output.stdout)
    assert found["violation"] is None
    assert found["calls"]
    assert found["coverage"]["expiry"]


def test_a_seed_repeats_its_run() -> None:
    assert run_leases(1, traced=True) == run_leases(1, traced=True)
