"""The jobs, Django's tasks and the shared secret that a release has left go on in this version."""

import subprocess
import sys

import pytest

from orbit_lite import OrbitClient, OrbitNode
from releases import RELEASES, environment, runs
from releases.bank import Account
from releases.chores import Household, jobs, mend, phone, sweep, wash
from releases.writing import command
from tests import needs
from tests.helpers.waiting import until
from tests.release.dumps import load_dump
from tests.release.gating import last_in_gate

COMMITS = RELEASES[5:]


@pytest.fixture(params=COMMITS)
def files(request, files_of, monkeypatch):
    monkeypatch.setattr(runs, "outside", runs.Outside())
    return files_of(request.param, "jobs")


async def check_jobs(node):
    assert await sweep.get_run("completed").result(60) == "hall with mop:old"
    assert await sweep.get_run("due").result(60) == "yard with rake:new"
    assert await phone.get_run("retries").result(60) == "plumber:new"
    assert await wash.get_run("running").result(60) == "cup:new"
    assert await wash.get_run("queued").result(60) == "plate:new"
    parent = node.get_run(node.actor(Household, "ours").tidy, "parent")
    assert await parent.result(60) == ["attic with broom:old", "pan:new"]
    assert await sweep.get_run("delayed").status() == "queued"
    assert await mend.get_run("failed").status() == "failed"
    await mend.get_run("failed").retry()
    assert await mend.get_run("failed").result(60) == "tap:new"
    await until(lambda: "new year" in runs.outside.effects)  # `get_run` finds no run of a schedule
    assert sorted(runs.outside.effects) == ["cup", "new year", "pan", "plate", "plumber", "tap", "yard with rake"]


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
@pytest.mark.parametrize("source", ["jobs", "jobs.backup"])
async def test_jobs_go_on_from_their_folder_or_a_backup(files, source):
    folder = files / source
    if source != "jobs":
        folder = files / "restored"
        await command("restore", str(files / source), f"--data-dir={folder}", "--no-paused")
    async with OrbitNode(node_id="one", port=0, data_dir=folder, actors=[jobs, Household]) as node:
        await check_jobs(node)


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
async def test_jobs_go_on_from_an_export(files):
    async with OrbitNode(port=0, data_dir=files / "new", actors=[Household]) as node:
        await command("actors", "import", str(files / "jobs.jsonl"), "--endpoint", node.url)
    async with OrbitNode(port=0, data_dir=files / "new", actors=[jobs, Household]) as node:
        await check_jobs(node)


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
async def test_jobs_go_on_in_postgresql(files, postgres):
    url = await load_dump(files, postgres)
    async with OrbitNode(node_id="one", port=0, directory=url, state=url, actors=[jobs, Household]) as node:
        await check_jobs(node)


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
async def test_a_replica_and_its_client_keep_their_secrets(files, database_url):
    settings = {"state": database_url, "directory": database_url, "cluster_file": files / "secrets/node.pem"}
    async with (
        OrbitNode(port=0, actors=[Account], **settings) as node,
        OrbitClient(node.url, cluster_file=files / "secrets/web.pem") as client,
    ):
        assert node.url.startswith("https:")
        assert (await client.actor(Account, "ann").show()).balance == 0


@pytest.mark.slow
@pytest.mark.parametrize("files", last_in_gate(COMMITS), indirect=True)
@pytest.mark.repeated(by="oldest")
@needs.django_tasks
def test_djangos_tasks_go_on_and_keep_their_results(files):
    program = "import asyncio, releases.website; asyncio.run(releases.website.finish())"
    output = subprocess.check_output([sys.executable, "-c", program], cwd=files, env=environment(None), text=True)
    assert output.splitlines() == [
        "successful ['ann'] {'word': 'hi'} 0 hi ann:old",
        "failed [''] {} 0 ['builtins.ValueError', 'builtins.ValueError']",
        "deferred ['bob'] {} 0 hello bob:new",
        "running ['bill'] {} 0 bill:new",
        "queued ['card'] {} 7 card:new",
        "new ['cy'] {} 0 hello cy:new",
    ]
