"""The directory on etcd under random faults, and in a fleet. `nox -s simulate` runs more seeds, and 1,000 nodes."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from tests.simulators.__main__ import main
from tests.simulators.directory import run_directory


@pytest.mark.slow
def test_no_actor_runs_twice_whatever_fails_and_a_seed_repeats_its_run() -> None:
    report = run_directory(1)
    assert report.ok, f"seed 1 of `python -m tests.simulators directory`: {report.problem}"
    assert report.calls
    assert run_directory(1) == report


@pytest.mark.slow
def test_a_fleet_agrees_within_two_leases_and_activates_actors_without_etcd() -> None:
    output = CliRunner().invoke(main, ["fleet", "--nodes", "10", "--json"], catch_exceptions=False).stdout
    phases = {phase["name"]: phase for phase in json.loads(output)["phases"]}
    assert all(phase["leases"] <= 2 for phase in phases.values())
    assert phases["an owner of partitions dies"]["reports"], "its successors ask the nodes for their actors"
    assert phases["half of the nodes die"]["nodes"] == 5
    assert (phases["all actors start"]["activations"], phases["all actors start"]["etcd_writes"]) == (100, 0)


@pytest.mark.slow
def test_a_second_restore_leaves_no_key_newer_than_etcd() -> None:
    assert not run_directory(745, 5).problem
