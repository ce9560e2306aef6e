"""True repeats of transactions and of signals are accepted after an upgrade from 0.15.0, and after going back."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_lite.security.signing.tools import can_sign
from releases import environment

pytestmark = [
    pytest.mark.upgrade,
    pytest.mark.slow,
    pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography"),
]

PROGRAM = Path(__file__).with_name("repeats.py")
#: The last release whose results of transactions have only one line of fingerprints.
RELEASE = "4d2c1fbf"


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def run(request, tmp_path):
    """Return a function that runs the program on one store, with the code of a release, or with today's for None."""
    settings = {} if request.param == "Raft" else {"state": request.getfixturevalue("database_url")}

    def run(code, *words):
        command = [sys.executable, "-P", PROGRAM, json.dumps(settings), *words]
        done = subprocess.run(command, cwd=tmp_path, env=environment(code), stdout=subprocess.PIPE, check=True)
        return json.loads(done.stdout)

    return run


def test_each_release_repeats_the_transactions_of_the_other_without_an_effect(run, code_of):
    assert run(code_of(RELEASE), "bill", "may") == 111
    assert run(None, "bill", "may", "june") == 222
    assert run(code_of(RELEASE), "bill", "may", "june") == 222


def test_the_ended_runs_of_the_release_tell_a_late_signal_from_a_duplicate(run, code_of):
    run(code_of(RELEASE), "end runs")
    assert run(None, "confirm") == ["paid"]
    assert run(code_of(RELEASE), "confirm") == ["late", "paid"]
