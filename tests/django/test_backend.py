"""The backend for `django.tasks` and its command, in the project `store`."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests import needs

pytestmark = [pytest.mark.django6, pytest.mark.slow, needs.django_tasks]

HERE = Path(__file__).parent


@pytest.fixture(autouse=True)
def _project(monkeypatch, tmp_path):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "store.settings")
    monkeypatch.setenv("PYTHONPATH", str(HERE), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)


def python(*arguments, status=0):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@contextmanager
def node(port, *options):
    command = f"-m django orbit_serve --no-config --json -p {port} --http-port off".split()
    with subprocess.Popen([sys.executable, *command, *options], stdout=subprocess.PIPE) as process:
        try:
            assert json.loads(process.stdout.readline())["port"] == port
            yield
        finally:
            process.kill()


def test_the_checks_inside_the_project_pass():
    python("-m", "pytest", "--noconftest", "-p", "no:cacheprovider", HERE / "store/checks.py")


WAIT = """
import sys, time, django
django.setup()
from django.tasks import default_task_backend
while not (result := default_task_backend.get_result(sys.argv[1])).is_finished:
    time.sleep(0.1)
print(result.task.name, result.args, result.return_value)
"""


def test_the_command_keeps_tasks_in_a_folder_by_default(reserve_port, monkeypatch):
    port = reserve_port()
    monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{port}")
    with node(port):
        result_id = python("-c", "from store.tasks import add; print(add.enqueue(2, 3).id)").strip()
    assert Path("tasks.orbit").is_dir()
    with node(port, "--shards", "2"):
        assert python("-c", WAIT, result_id) == "add [2, 3] [5]\n"
        assert "store.tasks.add" in python("-m", "orbit_lite", "workflows", "list")
        assert "no problem" in python("-m", "orbit_lite", "actors", "check", "--actors", "orbit_lite.django:setup")


def test_enqueue_without_a_node_names_the_command(reserve_port, monkeypatch):
    monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{reserve_port()}")
    assert "manage.py orbit_serve" in python("-c", "from store.tasks import add; add.enqueue(2)", status=1)


def test_the_command_reports_a_wrong_option():
    assert "--data-dir" in python("-m", "django", "orbit_serve", "--data-dri", "data", status=2)
    assert not Path("tasks.orbit").exists()
