"""Django under gunicorn and FastAPI run their jobs on two real nodes, through a kill -9 and a rolling deploy."""

import json
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from orbit_lite.cli.main import main
from tests import needs
from tests.helpers.waiting import block_until

pytestmark = [pytest.mark.repeated(by="oldest"), pytest.mark.slow, needs.django_tasks, needs.signals]

PROJECT = {
    "settings.py": """
SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "site_views"
INSTALLED_APPS = ["orbit_lite.django"]
TASKS = {"default": {"BACKEND": "orbit_lite.django.Backend"}}
""",
    "work.py": """
import os, time
from pathlib import Path

def work(kind, number):
    node = os.environ["NODE"]
    while Path(f"hold-{node}").exists():
        Path(f"held-{kind}").touch()
        time.sleep(0.05)
    time.sleep(0.2)
    with open("effects", "a") as file:
        file.write(f"{kind} {number}\\n")
    return {"number": number, "node": node, "release": "old"}
""",
    "site_views.py": """
from datetime import timedelta
from django.http import JsonResponse
from django.tasks import task
from django.urls import path
from django.utils import timezone
from work import work

@task
def mail(number):
    return work("django", number)

def launch(request, number):
    run_after = timezone.now() + timedelta(seconds=number % 3)
    return JsonResponse(mail.using(run_after=run_after).enqueue(number).id, safe=False)

def result(request, id):
    found = mail.get_result(id)
    return JsonResponse(found.return_value if found.is_finished else None, safe=False)

urlpatterns = [path("launch/<int:number>", launch), path("result/<id>", result)]
""",
    "api_jobs.py": """
from orbit_lite import Jobs, Queue
from work import work

jobs = Jobs("api")

@jobs.job(queue=Queue("exports", concurrency=8))
def export(number: int):
    return work("fastapi", number)
""",
    "api.py": """
from fastapi import FastAPI
from api_jobs import export

app = FastAPI()

@app.get("/launch/{number}")
async def launch(number: int):
    return (await export.using(after=number % 3).launch(number)).id

@app.get("/result/{id}")
def result(id: str):
    return export.get_run_sync(id).result()
""",
}
#: What the new release changes: the work, and the place of a job's parameter.
CHANGES = {'"old"': '"new"', "def export(number: int)": "def export(pages: int = -1, number: int = -1)"}
SERVERS = {
    "django": "gunicorn --workers 2 --preload -t 200 -b 127.0.0.1:{} django.core.wsgi:get_wsgi_application()",
    "fastapi": "uvicorn --no-access-log --port {} api:app",
}


wait_for = partial(block_until, every=0.3, within=None)


class Deployment:
    """The nodes a and b, and both web servers, in the current folder."""

    def __init__(self, stack, reserve_port, database_url):
        self._stack = stack
        self._database_url = database_url
        self._ports = {name: reserve_port() for name in ("a", "b", *SERVERS)}
        self._web = build_opener(ProxyHandler({}))
        self.nodes = {}
        for release, changes in (("old", {}), ("new", CHANGES)):
            Path(release).mkdir()
            for name, original in PROJECT.items():
                text = original
                for before, after in changes.items():
                    text = text.replace(before, after)
                Path(release, name).write_text(text, encoding="utf-8")

    def _url(self, name):
        return f"http://127.0.0.1:{self._ports[name]}"

    def _start(self, name, command, release):
        variables = {
            "PYTHONPATH": os.pathsep.join([release, os.environ.get("PYTHONPATH", "")]),
            "DJANGO_SETTINGS_MODULE": "settings",
            "ORBIT_ENDPOINT": f"{self._url('a')},{self._url('b')}",
            "HOME": str(Path.cwd()),  # gunicorn keeps a socket there
            "NODE": name,
        }
        process = subprocess.Popen([sys.executable, "-m", *command.split()], env=os.environ | variables)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate if name in SERVERS else process.kill)
        wait_for(lambda: process.poll() is not None or self._listens(name))
        assert process.poll() is None
        return process

    def _listens(self, name):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._ports[name])):
            return True
        return False

    def start_node(self, name, release):
        if self._database_url:
            cluster = f"--state {self._database_url} --directory {self._database_url}"
        else:
            cluster = "--new-cluster" if name == "a" else f"--join {self._url('a')}"
        options = f"--no-config --insecure --http-port off --node-id {name} -p {self._ports[name]} {cluster}"
        self.nodes[name] = self._start(name, f"django orbit_serve --actors api_jobs {options}", release)
        wait_for(lambda: main(["health", "readiness", "-e", self._url(name)]) == 0)

    def start_web_servers(self):
        for name, command in SERVERS.items():
            self._start(name, command.format(self._ports[name]), "old")

    def get(self, server, path):
        with self._web.open(f"{self._url(server)}/{path}") as response:
            return json.load(response)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["raft", "postgresql"])
def test_no_job_is_lost(store, tmp_path, monkeypatch, reserve_port, request):
    pytest.importorskip("gunicorn")
    pytest.importorskip("fastapi")
    monkeypatch.chdir(tmp_path)
    ids = {server: [] for server in SERVERS}
    stop = threading.Event()

    def keep_launching(server):
        while not stop.wait(0.3):
            ids[server].append(site.get(server, f"launch/{len(ids[server])}"))

    def under_load(condition):
        """Wait for a condition, and raise the error of a launch that fails meanwhile."""
        wait_for(lambda: any(launcher.done() and launcher.result() for launcher in launchers) or condition())

    def launch_some_more():
        counts = {server: len(ids[server]) + 5 for server in SERVERS}
        under_load(lambda: all(len(ids[server]) >= counts[server] for server in SERVERS))

    with ExitStack() as stack:
        site = Deployment(stack, reserve_port, store == "postgresql" and request.getfixturevalue("database_url"))
        site.start_node("a", "old")
        site.start_node("b", "old")
        site.start_web_servers()
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        launchers = [pool.submit(keep_launching, server) for server in SERVERS]
        launch_some_more()

        Path("hold-b").touch()  # so the node dies in the middle of jobs of both kinds
        under_load(lambda: all(Path(f"held-{server}").exists() for server in SERVERS))
        site.nodes["b"].kill()
        site.nodes["b"].wait()
        Path("hold-b").unlink()
        site.start_node("b", "old")
        launch_some_more()

        for name in "ab":
            site.nodes[name].terminate()
            assert site.nodes[name].wait() == 0
            site.start_node(name, "new")
            launch_some_more()
        stop.set()
        for launcher in launchers:
            launcher.result()

        results = {
            server: [wait_for(partial(site.get, server, f"result/{id}")) for id in ids[server]] for server in ids
        }
    for server in SERVERS:
        assert [result["number"] for result in results[server]] == list(range(len(ids[server])))
        assert {result["node"] for result in results[server]} == {"a", "b"}
        assert {result["release"] for result in results[server]} == {"old", "new"}
    effects = set(Path("effects").read_text(encoding="utf-8").splitlines())
    assert effects == {f"{server} {number}" for server in SERVERS for number in range(len(ids[server]))}
