"""The stories in `scenarios/`: what the paper, the thesis and other libraries' bugs say about the rules of Raft.

Each file tells what its cluster is told and what comes out; `scenario_language` explains the text.
"""

from __future__ import annotations

import difflib
import os
from pathlib import Path

import pytest

from tests.raft.scenario_language import play

pytestmark = pytest.mark.quick

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))

#: Set to 1: the files are written anew with what happens now, to be reviewed as a diff of the repository.
REWRITE = "ORBIT_REWRITE_SCENARIOS"


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_the_scenario_happens_as_written(path: Path) -> None:
    expected = path.read_text(encoding="utf-8")
    actual = play(expected)
    if os.environ.get(REWRITE) == "1":
        path.write_text(actual, encoding="utf-8")
    elif actual != expected:
        diff = difflib.unified_diff(expected.splitlines(), actual.splitlines(), path.name, "what happens", lineterm="")
        pytest.fail("\n".join(diff), pytrace=False)


def test_a_different_outcome_is_noticed() -> None:
    told = "Prose.\n> nodes a\n> elect a\n  a is follower\n"
    assert play(told) != told
    assert play(play(told)) == play(told)
