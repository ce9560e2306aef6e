"""Django's connections around steps. Its settings hold for a whole process, so each check has its own."""

from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.helpers.programs import run_python

pytestmark = pytest.mark.skipif(find_spec("django") is None, reason="Django is not installed")

WITHOUT_SETTINGS = """
import asyncio, sys
from orbit_lite import ActorContext, actor, workflow
from orbit_lite.testing import MemoryNode

@actor("Tasks")
class Tasks:
    context: ActorContext

    @workflow
    async def work(self) -> None:
        await self.context.step("plain", int)
        await self.context.step("async", asyncio.sleep, 0)

async def main():
    async with MemoryNode(actors=[Tasks]) as node:
        await node.actor(Tasks, "a").work()
        assert not {"django", "asgiref"} & sys.modules.keys()
        import django.db
        await node.actor(Tasks, "a").work()
        assert not django.conf.settings.configured

asyncio.run(main())
"""


@pytest.mark.slow
def test_django_is_neither_imported_nor_configured(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "no_such_settings")
    assert run_python("-c", WITHOUT_SETTINGS).stderr == ""


@pytest.mark.slow
@pytest.mark.timeout(200)
@pytest.mark.skipif(find_spec("psycopg") is None, reason="psycopg is not installed")
def test_stale_connections_are_closed_around_all_kinds_of_steps(postgres):
    done = run_python(Path(__file__).with_name("django_app.py"), str(postgres.port))
    assert "could not be closed" not in done.stderr
