"""No call fails for a message's unknown fields beside release 0.16.0, which drops them."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from releases import environment, python
from releases.keepers import run
from releases.newer_clients import generate

pytestmark = [pytest.mark.upgrade, pytest.mark.slow, pytest.mark.timeout(900)]

RELEASE = "2f2db5f3"
PROGRAM = "releases.newer_clients"
#: The places that a client fills or reads at the time of `fetch`.
SENT = {"argument", "stream"}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    pytest.importorskip("grpc_tools")
    folder = tmp_path_factory.mktemp("parcels")
    generate(folder)
    return folder


@pytest.fixture(params=["Raft", pytest.param("PostgreSQL", marks=pytest.mark.server)])
def serving(request, folder, tmp_path):
    """Return a function that serves one store with the code of a release, or with today's for None."""
    is_raft = request.param == "Raft"
    place = {"data_dir": str(tmp_path)} if is_raft else {"state": request.getfixturevalue("database_url")}

    @contextmanager
    def serving(code, **settings):
        command = python(PROGRAM, "serve", json.dumps(place | settings))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, cwd=folder, env=environment(code), text=True, **pipes) as node:
            url = node.stdout.readline().strip()
            yield lambda code, *words: set(json.loads(run(folder, PROGRAM, url, *words, code=code)))

    return serving


def test_the_clients_and_the_data_of_each_release_fit_the_node_of_the_other(serving, code_of):
    old = code_of(RELEASE)
    with serving(old) as call:
        call(old, "store", "by the old")
        call(None, "store", "by the new")
    with serving(None, compatible_with="0.16.0") as call:
        assert call(None, "fetch", "by the old") >= SENT  # it repeats a call and a launch whose fields were dropped
        call(old, "fetch", "by the new")
        for key in "small", "large", "small, for the way back", "large, for the way back":
            call(None, "store", key)
        assert call(None, "fetch", "small") >= SENT
        assert call(old, "fetch", "large") >= SENT
    with serving(old) as call:
        assert call(None, "fetch", "small, for the way back") >= SENT
        assert call(old, "fetch", "large, for the way back") >= SENT


def test_an_old_client_fits_a_finished_upgrade(serving, code_of):
    old = code_of(RELEASE)
    with serving(old) as call:
        call(None, "store", "before")
    with serving(None) as call:
        lost = call(None, "fetch", "before")
        assert "scheduled call" in lost
        assert not lost & SENT
        for key in "small", "large":
            call(None, "store", key)
            assert call(old, "fetch", key) >= SENT
