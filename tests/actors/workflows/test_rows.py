"""The stored form of runs."""

import json
from dataclasses import dataclass

from orbit_lite._actors.runs.rows import Signal


@dataclass
class Later(Signal):
    ADDED = ("sender",)

    sender: str = ""


def test_a_release_passes_over_the_fields_that_were_added_after_it():
    row = Later("go:{", "1", at=5, sender='a"}\n')
    assert Later.read(row.to_bytes()) == row
    assert Signal.read(row.to_bytes()) == Signal("go:{", "1", at=5)
    assert json.loads(row.to_bytes().splitlines()[0]) == [1, {"name": "go:{", "at": 5}]  # as 0.2.0 reads it
