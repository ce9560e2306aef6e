"""A project of release 0.5.0 moves to this version, and to `OutboxBackend`, with tasks under way."""

import os
from pathlib import Path

import pytest

from releases import NoHistory, unpack
from tests import needs
from tests.django.commands import in_project, outcomes, python, text_of
from tests.helpers.waiting import block_until

pytestmark = [
    pytest.mark.upgrade,
    pytest.mark.slow,
    pytest.mark.timeout(400),
    needs.django_tasks,
    pytest.mark.repeated(by="variants"),
]

SETTINGS = """
from store.settings import *
ROOT_URLCONF = "held"
TASKS["default"] |= {"BACKEND": "orbit_lite.django.%s", "OPTIONS": %r}
"""
HELD = """
import asyncio, os, time
from django.tasks import task
from store.tasks import note
urlpatterns = []
@task(takes_context=True)
def plain(context):
    assert context.attempt > 1
    note.func("plain")
    while not os.path.exists("go"): time.sleep(0.1)
    return context.attempt
@task
async def coroutine():
    note.func("coroutine")
    while not os.path.exists("go"): await asyncio.sleep(0.1)
"""
ENQUEUE = """
from held import *
print(*(work.enqueue(*args).id for work, *args in [(note, "ended"), (plain,), (coroutine,), (note, "queued")]))
"""


def test_its_ended_running_and_queued_tasks_have_their_results(serve, monkeypatch, tmp_path):
    try:
        code = unpack("2d038c75", tmp_path / "release")
    except NoHistory as error:
        pytest.skip(str(error))
    options = {"concurrency": 2, "retries": 1, "backoff": 0}
    Path("held.py").write_text(HELD, encoding="utf-8")
    Path("before.py").write_text(SETTINGS % ("Backend", options), encoding="utf-8")
    with monkeypatch.context() as earlier:
        earlier.setenv("PYTHONPATH", f"{code}{os.pathsep}{code / 'gen'}", prepend=os.pathsep)
        earlier.setenv("DJANGO_SETTINGS_MODULE", "before")
        assert python("-c", "import orbit_lite; print(orbit_lite.__version__)").startswith("0.5.0")
        node = serve()
        ids = in_project(ENQUEUE).split()
    block_until(lambda: sorted(text_of("notes").split()) == ["coroutine", "ended", "plain"], within=None)
    node.kill()
    node.wait()

    Path("go").touch()
    Path("after.py").write_text(SETTINGS % ("OutboxBackend", options | {"timeout": "5m"}), encoding="utf-8")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "after")
    python("-m", "django", "migrate")
    serve()
    assert outcomes(*ids) == ["note ['ended'] None", "plain [] 2", "coroutine [] None", "note ['queued'] None"]
