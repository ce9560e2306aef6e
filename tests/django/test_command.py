"""A working day with `orbit_serve`."""

from pathlib import Path

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, text_of
from tests.helpers.waiting import block_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs.any_django_tasks]

JOBS = """
from django.contrib.contenttypes.models import ContentType
from orbit_lite import Jobs
jobs, special, empty = Jobs("core"), Jobs("special"), Jobs("empty")
@jobs.job
def hello(): return "hello"
@special.job
def draw(): pass
"""
HELLO = "from core.tasks import hello; print(hello.launch_sync().result())"
WAITS = "starts again when a Python file changes"


def write(file, text):
    Path(file).write_text(text, encoding="utf-8")


@pytest.fixture
def only_jobs(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    write(
        "settings.py", 'DEBUG = True\nINSTALLED_APPS = ["django.contrib.contenttypes", "orbit_lite.django", "core"]\n'
    )
    Path("core").mkdir()
    for name, text in {"__init__": "", "models": "", "tasks": JOBS}.items():
        write(f"core/{name}.py", text)


def test_it_hosts_the_jobs_of_a_project_without_tasks_on_all_shards(only_jobs, serve):
    serve("--shards", "2")
    assert in_project(f"for _ in range(8): {HELLO}") == "hello\n" * 8


def test_it_hosts_only_the_groups_that_are_named(only_jobs, serve):
    serve("--actors", "core.tasks:special")
    code = f"""
from core.tasks import draw
draw.launch_sync().result()
try: {HELLO}
except Exception as error: print(type(error).__name__)
"""
    assert in_project(code) == "AddressableNotFound\n"


def test_reload_waits_after_a_typo_in_any_file(only_jobs, serve):
    node = serve("--reload")
    for file in ("core/tasks.py", "core/models.py", "settings.py"):
        correct = text_of(file)
        seen = len(text_of("node.log"))
        write(file, f"{correct}def (")
        block_until(lambda seen=seen: WAITS in text_of("node.log")[seen:] or node.poll() is not None)
        assert "SyntaxError" in text_of("node.log")[seen:]
        write(file, correct)
        assert b"ready" in node.stdout.readline()
    assert in_project(HELLO) == "hello\n"


@pytest.mark.parametrize("debug", [True, False])
def test_a_line_is_logged_once_and_the_query_log_does_not_grow(serve, monkeypatch, debug):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    write("settings.py", f"from store.settings import *\nDEBUG = {debug}\n")
    serve("--data-dir", "tasks.orbit")
    ids = in_project("from store.tasks import *; print(*(count_queries.enqueue().id for _ in range(20)))").split()
    assert set(outcomes(*ids)) == {f"count_queries [] {int(debug)}"}
    outcomes(in_project("from store.tasks import warn; print(warn.enqueue().id)").strip())
    block_until(lambda: "the last line" in text_of("node.log"))
    assert text_of("node.log").count("a line of Django") == 1
