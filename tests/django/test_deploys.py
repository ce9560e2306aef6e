"""`orbit_serve` does not start without the runs of its project's earlier nodes."""

import os
import shutil
from pathlib import Path

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, python

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs.any_django_tasks]

SETTINGS = """
from pathlib import Path
from store.settings import *
BASE_DIR = Path(__file__).resolve().parent
DATABASES["default"]["NAME"] = %r
DEBUG = %r
"""
ENQUEUE = "from store.tasks import add; print(add.enqueue(2).id)"


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    """Return a function that goes to the folder of a release, and returns the node's default folder there."""
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")

    def go_to(release, database="shop", *, debug=True):
        (tmp_path / release).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / release)
        Path("settings.py").write_text(SETTINGS % (str(tmp_path / f"{database}.sqlite3"), debug), encoding="utf-8")
        return Path("tasks.orbit").resolve()

    return go_to


def stop(node):
    node.kill()
    node.wait()


def refusal(port, *options):
    return python("-m", "django", "orbit_serve", "--no-config", "-p", str(port), "-H", "off", *options, status=1)


def test_a_release_in_a_new_folder_is_refused_until_it_has_the_runs(deploy, serve, port, reserve_port):
    first = deploy("1")
    node = serve()
    result_id = in_project(ENQUEUE).strip()
    stop(node)

    second = deploy("2")
    assert f"keeps its state in {first}," in refusal(port)
    assert f"--data-dir {first}. If deploys delete old releases, move" in refusal(port)
    assert f"--data-dir {first}." in refusal(reserve_port(), "--node-id", "new", "--data-dir", "tasks.orbit")
    assert not second.exists()
    node = serve("--data-dir", first)
    assert outcomes(result_id) == ["add [2] [3]"]
    stop(node)

    shutil.move(first, second)
    serve()
    assert outcomes(result_id) == ["add [2] [3]"]


def test_another_project_and_a_folder_that_is_named_in_full_start(deploy, serve):
    deploy("shop")
    stop(serve())
    deploy("blog", database="blog")
    stop(serve())
    stop(serve("--data-dir", deploy("afresh")))
    stop(serve())


def test_a_note_that_names_no_project_counts_until_its_project_starts(deploy, serve, port):
    first = deploy("1")
    stop(serve())
    [note] = Path(os.environ["XDG_STATE_HOME"], "orbit-lite", "nodes").iterdir()
    note.rename(note.with_name(note.name.rpartition("-")[0]))  # as release 0.6.0 names it
    deploy("2")
    assert f"--data-dir {first}. Check first that the folder is this project's" in refusal(port)
    stop(serve("--data-dir", first))
    deploy("blog", database="blog")
    stop(serve())


def test_the_way_to_postgresql_and_back_loses_no_run(deploy, serve, port, database_url):
    folder = deploy("1")
    node = serve()
    result_id = in_project(ENQUEUE).strip()
    stop(node)

    options = ("--state", database_url, "--directory", database_url)
    assert f"--data-dir {folder}." in refusal(port, *options)
    node = serve("--state", database_url, "--data-dir", folder)
    assert outcomes(result_id) == ["add [2] [3]"]
    stop(node)

    deploy("2")
    node = serve(*options)
    assert outcomes(result_id) == ["add [2] [3]"]
    stop(node)
    assert f"keeps its state in {database_url}," in refusal(port)


def test_an_old_folder_beside_a_database_in_use_loses_no_run_of_the_database(deploy, serve, port, database_url):
    folder = deploy("1")
    node = serve()
    outcomes(in_project(ENQUEUE).strip())
    stop(node)
    notes = Path(os.environ["XDG_STATE_HOME"], "orbit-lite", "nodes")
    [note] = notes.iterdir()
    old_note = note.rename(note.with_name(note.name.rpartition("-")[0]))  # as release 0.6.0 names it

    options = ("--state", database_url, "--directory", database_url)
    node = serve(*options)
    result_id = in_project(ENQUEUE).strip()
    assert outcomes(result_id) == ["add [2] [3]"]
    stop(node)

    # The same database under release 0.6.0, which does not note it, and then a start without options.
    next(notes.glob("0-*")).unlink()
    old_note.rename(note)
    assert "in the database already, rename that folder" in refusal(port, *options)
    advice = refusal(port, *options, "--data-dir", str(folder))
    assert "start without this data folder, and rename the folder" in advice
    folder.rename("old")
    serve(*options)
    assert outcomes(result_id) == ["add [2] [3]"]


def test_without_debug_a_node_needs_a_place_and_is_told_where_its_runs_are(deploy, serve, port):
    folder = deploy("1", debug=False)
    assert "give --state URL, or --data-dir DIR" in refusal(port)
    assert not folder.exists()

    node = serve("--dev-mode")
    result_id = in_project(ENQUEUE).strip()
    stop(node)
    assert f"give --data-dir {folder}, where they are so far" in refusal(port)

    deploy("2", debug=False)
    assert f"keeps its state in {folder}," in refusal(port)
    serve("--data-dir", folder)
    assert outcomes(result_id) == ["add [2] [3]"]
