"""`Backend`, and what both backends share, in the project `store`."""

from pathlib import Path

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, python, run_checks

pytestmark = [pytest.mark.repeated(by="oldest"), pytest.mark.slow, needs.any_django_tasks]


@pytest.mark.pypy
@pytest.mark.timeout(900)  # PyPy needs over two minutes of CPU
def test_the_checks_inside_the_project_pass():
    run_checks("checks.py")


@pytest.mark.repeated(by="pythons")
def test_the_command_keeps_tasks_in_a_folder_by_default(serve):
    node = serve()
    result_id = python("-c", "from store.tasks import add; print(add.enqueue(2, 3).id)").strip()
    node.kill()
    node.wait()
    assert Path("tasks.orbit/.gitignore").read_text(encoding="utf-8") == "*\n"
    serve("--shards", "2")
    assert outcomes(result_id) == ["add [2, 3] [5]"]
    assert "store.tasks.add" in python("-m", "orbit_lite", "workflows", "list")
    assert "no problem" in python("-m", "orbit_lite", "actors", "check", "--actors", "orbit_lite.django:setup")


@pytest.mark.repeated(by="pythons")
def test_it_needs_no_migration():
    code = """
from django.core.management import call_command
call_command("migrate", check=True)
call_command("makemigrations", check=True, verbosity=0)
call_command("dumpdata")
"""
    assert in_project(code).strip() == "[]"


@pytest.mark.repeated(by="pythons")
def test_enqueue_without_a_node_names_the_command(port):
    assert "manage.py orbit_serve" in python("-c", "from store.tasks import add; add.enqueue(2)", status=1)


@pytest.mark.repeated(by="pythons")
def test_the_command_reports_a_wrong_option():
    assert "--data-dir" in python("-m", "django", "orbit_serve", "--data-dri", "data", status=2)
    assert not Path("tasks.orbit").exists()
