"""Every scenario of scripts/bench runs to its end with `--quick`."""

import json
import subprocess
import sys

import pytest

from benchmarks.command import SCENARIOS
from benchmarks.processes import ROOT

pytestmark = [pytest.mark.bench, pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.repeated(by="exhaustive")]

#: What a scenario needs in order to measure anything.
OPTIONS = {"transport": ["--against", sys.executable]}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_quick_run_gives_figures_or_names_what_it_lacks(scenario, tmp_path):
    pytest.importorskip("grpc", reason="scripts/bench needs the group `peers`, which PyPy cannot install")
    file = tmp_path / "figures.json"
    options = ["--quick", "--json", file, *OPTIONS.get(scenario, [])]
    subprocess.run([sys.executable, ROOT / "scripts/bench", scenario, *options], check=True)
    report = json.loads(file.read_text(encoding="utf-8"))
    if report["notes"] and not report["figures"]:
        pytest.skip("; ".join(note["text"] for note in report["notes"]))
    assert report["figures"]
