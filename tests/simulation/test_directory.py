"""The directory on etcd under random faults, and in a fleet. `nox -s simulate` runs more seeds, and 1,000 nodes."""

from __future__ import annotations

import json
import secrets

import pytest
from click.testing import CliRunner

from orbit_lite.cli.sim import sim
from orbit_lite.testing.simulation.directory import run_directory


@pytest.mark.parametrize("seed", [1, 2, None])
def test_no_actor_runs_twice_whatever_fails(seed: int | None) -> None:
    report = run_directory(secrets.randbits(32) if seed is None else seed)
    assert report.ok, f"{report.problem}; again: orbit-lite sim --directory --seeds 1 --first-seed {report.seed}"
    assert report.calls


def test_a_seed_repeats_its_run() -> None:
    assert run_directory(0) == run_directory(0)


def test_a_fleet_agrees_within_two_leases_and_activates_actors_without_etcd() -> None:
    output = CliRunner().invoke(sim, ["--fleet", "10", "--json"], catch_exceptions=False).stdout
    phases = {phase["name"]: phase for phase in json.loads(output)["phases"]}
    assert all(phase["leases"] <= 2 for phase in phases.values())
    assert phases["half of the nodes die"]["nodes"] == 5
    assert (phases["all actors start"]["activations"], phases["all actors start"]["etcd_writes"]) == (100, 0)
