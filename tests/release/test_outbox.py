"""The rows of Django's outbox that a release has left become runs in this version, each of them once."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from releases import RELEASES, environment
from tests import needs
from tests.release.gating import last_in_gate

COMMITS = RELEASES[6:]
LETTERS = [f"letter {number}" for number in range(24)]


@pytest.fixture(params=COMMITS)
def files(request, files_of):
    return files_of(request.param, "outbox")


def query(file, statement):
    with closing(sqlite3.connect(file)) as database:
        return database.execute(statement).fetchall()


def test_the_recording_has_a_row_in_each_state(files):
    states = query(files / "outbox.sqlite3", "SELECT claim != 0, failures > 0 FROM orbit_lite_pendingtask ORDER BY id")
    assert states == [(True, True), (True, False), (False, False), (False, False)]


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
@pytest.mark.repeated(by="oldest")
@needs.any_django_tasks
def test_rows_and_running_tasks_go_on_once(files):
    program = "import asyncio, releases.outbox; asyncio.run(releases.outbox.finish())"
    output = subprocess.check_output([sys.executable, "-c", program], cwd=files, env=environment(None), text=True)
    found = json.loads(output)
    assert found["outcomes"] == {
        "postponed": ["tap:new", 0],
        "claimed": ["hello ann:old", 0],
        "waiting": ["hi bø\0b:new", 7],
        "deferred": ["hello cy:new", 0],
        **{letter: [f"{letter}:new", 0] for letter in LETTERS},
    }
    assert found["effects"] == sorted(["tap", "hi bø\0b", "hello cy", *LETTERS])
