"""Clients and servers of 0.14.0 and of today agree on whether a call may have run."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.upgrade

PROGRAM = Path(__file__).with_name("verdicts.py")
#: The last release without `refuse`.
RELEASE = "eeebc692"


def verdicts(folder, *, server, client):
    """Return what the client is told. Each side is the folder of a release, or None for today's code."""

    def options(code):
        paths = {} if code is None else {"PYTHONPATH": os.pathsep.join([str(code), str(code / "gen")])}
        return {"cwd": folder, "env": os.environ | paths, "text": True, "stdout": subprocess.PIPE}

    with subprocess.Popen([sys.executable, PROGRAM, "serve"], stdin=subprocess.PIPE, **options(server)) as serving:
        port = serving.stdout.readline().strip()
        return json.loads(subprocess.run([sys.executable, PROGRAM, port], check=True, **options(client)).stdout)


def test_an_earlier_client_is_told_no_only_by_refuse(code_of, tmp_path):
    told = verdicts(tmp_path, server=None, client=code_of(RELEASE))
    assert told == {wish: "no" if wish.startswith("refuse") else "maybe" for wish in told}
    assert len(told) == 10


def test_an_earlier_server_is_believed_where_it_says_no_explicitly(code_of, tmp_path):
    told = verdicts(tmp_path, server=code_of(RELEASE), client=None)
    assert {wish: verdict for wish, verdict in told.items() if wish.startswith("raise")} == {
        "raise Unavailable": "no",
        "raise PermissionDenied": "maybe",
        "raise NotLeader": "no",
        "raise an invocation": "no",
        "raise a message": "maybe",
    }
