"""`orbit-lite sim`: simulated clusters, in this process and in helpers of it."""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from pathlib import Path

import pytest

from orbit_lite.testing.simulation import SimulationConfig, run_seeds
from tests import needs
from tests.cli.program import Orbit, Start

BRIEFLY = "--steps", "200", "--jobs", "1"


def test_a_clean_run_tells_what_happened_in_it(orbit: Orbit) -> None:
    outcome = orbit("sim", "--seeds", 2, "--nodes", 3, *BRIEFLY)
    assert (outcome.status, outcome.err) == (0, "")
    assert "message lost" in outcome.out
    assert re.search(r"(?m)^seeds +2, no rule was broken$", outcome.out)


def test_the_same_seed_gives_the_same_run(orbit: Orbit) -> None:
    def run(seed: int) -> dict[str, object]:
        outcome = orbit("sim", "--json", "--seeds", 1, "--first-seed", seed, *BRIEFLY)
        assert outcome.status == 0
        return {name: value for name, value in outcome.document.items() if name != "seconds"}

    assert run(7) == run(7)
    assert run(7) != run(8)
    assert run(7)["seeds"] == 1
    assert run(7)["violation"] is None


def test_a_broken_rule_ends_it_with_the_seed_and_a_short_trace(orbit: Orbit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.raft.core.quorum.is_majority", lambda voters, ayes: bool(ayes))  # one vote elects
    outcome = orbit("sim", "--seeds", 50, "--first-seed", 4, "--nodes", 3, *BRIEFLY)
    assert outcome.status == 1
    *trace, seed, rule, shortest, again = outcome.out.splitlines()
    number = int(seed.split()[1].rstrip(","))
    assert number >= 4
    assert rule.startswith("the rule: ")
    assert shortest.startswith("shortest run found: ")
    steps = BRIEFLY[BRIEFLY.index("--steps") + 1]
    assert again == f"again: orbit-lite sim --steps {steps} --seeds 1 --first-seed {number} --nodes 3"
    assert len(trace) > 2

    document = orbit("sim", "--json", "--brief", "--seeds", 1, "--first-seed", number, "--nodes", 3, *BRIEFLY).document
    assert document["violation"]["seed"] == number
    assert document["violation"]["rule"]


def busiest_child(pid: int) -> float:
    """Return the most seconds of CPU that a child of the process has used."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="utf-8").split()
    ticks = [
        int(Path(f"/proc/{child}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()[11])
        for child in children
    ]
    return max(ticks, default=0) / os.sysconf("SC_CLK_TCK")


@pytest.mark.slow
@needs.signals
@pytest.mark.parametrize("jobs", [1, 2])
def test_sigterm_ends_it_without_a_word(start: Start, jobs: int) -> None:
    process = start("sim", "--json", "--seeds", 100_000, "--steps", 50, "--jobs", jobs)
    time.sleep(3.0)  # it says nothing before its end; where it has not begun by now, the signal itself ends it
    # A worker of multiprocessing complains if its parent ends while the pool is made. Seeds run only after that.
    while jobs > 1 and sys.platform == "linux" and busiest_child(process.pid) < 1.5:
        time.sleep(0.05)
    process.terminate()
    out, err = process.communicate(timeout=30)
    assert (out, err) == ("", "")
    assert process.returncode in {128 + signal.SIGTERM, -signal.SIGTERM}


@pytest.mark.slow
def test_helpers_leave_ctrl_c_to_the_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "deaf_machine.py").write_text(
        "import signal\n"
        "from orbit_lite.testing.simulation import KeyValueMachine\n"
        "def deaf():\n"
        "    assert signal.getsignal(signal.SIGINT) is signal.SIG_IGN\n"
        "    return KeyValueMachine()\n",
        encoding="utf-8",
    )
    monkeypatch.syspath_prepend(tmp_path)
    from deaf_machine import deaf  # type: ignore[import-not-found]  # it was just written

    try:
        reports = list(run_seeds(range(2), jobs=2, state_machine=deaf, config=SimulationConfig(steps=20)))
    finally:
        del sys.modules["deaf_machine"]
    assert [report.problem for report in reports] == ["", ""]
