"""Steps that use Django's ORM on PostgreSQL. test_django.py runs this with the server's port."""

import asyncio
import sys
import threading
import unittest

import django
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import OperationalError, connection, models
from django.test import TestCase

from orbit_lite import ActorContext, actor, blocking, workflow
from orbit_lite.testing import MemoryNode

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": "127.0.0.1"}
settings.configure(DATABASES={"default": {**DATABASE, "PORT": sys.argv[1]}})
django.setup()

ON_THREADS = ["plain", "blocking method"]
KINDS = ["plain", "bridged", "async ORM", "lambda", "method", "blocking method", "other actor", "transaction"]


class Backend(models.Model):
    """The server's process for a connection."""

    pid = models.IntegerField(primary_key=True)

    class Meta:
        app_label = "checks"
        db_table = "pg_stat_activity"
        managed = False


OWN_PID = Backend.objects.filter(pid=models.Func(function="pg_backend_pid")).values_list("pid", flat=True)


def pid() -> int:
    return OWN_PID.get()


async def async_pid() -> int:
    return await OWN_PID.aget()


@actor("Tasks")
class Tasks:
    context: ActorContext

    async def method(self) -> int:
        return await async_pid()

    @blocking
    def on_thread(self) -> int:
        return pid()

    @workflow
    async def query(self, kind: str) -> int:
        calls = {
            "plain": [pid],
            "bridged": [sync_to_async(pid)],
            "async ORM": [async_pid],
            "lambda": [lambda: OWN_PID.aget()],  # noqa: PLW0108
            "method": [self.method],
            "blocking method": [self.on_thread],
            "other actor": [self.context.actor(Tasks, "other").method],
            "transaction": [self.context.transact, async_pid],
        }
        return await self.context.step("query", *calls[kind])

    @workflow
    async def run(self, name: str) -> None:
        await self.context.step("run", functions[name])


functions = {}


def configure(max_age, *, has_health_checks=False):
    connection.settings_dict.update(CONN_MAX_AGE=max_age, CONN_HEALTH_CHECKS=has_health_checks)


def disconnect(backend):
    """End a connection as a restart of the server does. Return whether it was open."""
    with psycopg.connect(host="127.0.0.1", port=sys.argv[1], user="postgres") as admin:
        return admin.execute("select pg_terminate_backend(%s, 50000)", [backend]).fetchone()[0]


class Connections(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        configure(0)
        await sync_to_async(lambda: connection.close())()  # noqa: PLW0108  # the proxy must be resolved there
        self.node = await self.enterAsyncContext(MemoryNode(actors=[Tasks]))
        self.tasks = self.node.actor(Tasks, "a")

    async def start(self, function):
        functions[function.__name__] = function
        return await self.node.launch(self.tasks.run, function.__name__)

    async def test_by_default_each_function_on_a_thread_has_a_new_connection(self):
        backends = [await self.tasks.query(kind) for kind in ON_THREADS * 2]
        backends += [await self.tasks.on_thread() for _ in range(2)]
        backends += [await Tasks().on_thread() for _ in range(2)]
        assert len(set(backends)) == len(backends)

    async def test_a_lasting_connection_is_reused_and_fails_at_most_one_step(self):
        configure(None)
        for kind in KINDS:
            backend = await self.tasks.query(kind)
            assert await self.tasks.query(kind) == backend, kind
            assert disconnect(backend)
            [error] = await asyncio.gather(self.tasks.query(kind), return_exceptions=True)
            assert (OperationalError.__name__ in str(error)) == (kind in ON_THREADS), kind
            assert await self.tasks.query(kind) != backend, kind

    async def test_with_health_checks_no_step_fails(self):
        configure(None, has_health_checks=True)
        for kind in KINDS:
            assert disconnect(await self.tasks.query(kind))
            await self.tasks.query(kind)

    async def test_a_step_does_not_close_the_cursor_of_another(self):
        has_begun = asyncio.Event()
        may_go_on = asyncio.Event()

        async def iterate():
            async for _ in Backend.objects.aiterator(chunk_size=1):
                has_begun.set()
                await may_go_on.wait()

        run = await self.start(iterate)
        await has_begun.wait()
        assert await self.tasks.query("async ORM") == await self.tasks.query("method")
        may_go_on.set()
        await run.result()

    async def test_a_step_does_not_close_the_cursor_of_a_task_that_is_no_step(self):
        backends = [await self.tasks.query("async ORM") async for _ in Backend.objects.aiterator(chunk_size=1)]
        assert len(backends) > 1
        assert set(backends) == {await async_pid()}

    async def test_a_broken_connection_is_replaced_while_another_step_lasts(self):
        has_begun = asyncio.Event()

        async def last():
            has_begun.set()
            await asyncio.Event().wait()

        run = await self.start(last)
        await has_begun.wait()
        assert disconnect(await self.tasks.query("async ORM"))
        await self.tasks.query("async ORM")
        await run.cancel()

    async def test_a_slow_query_holds_up_no_step_without_the_orm(self):
        may_end = threading.Event()

        async def nothing():
            pass

        slow_query = asyncio.create_task(sync_to_async(may_end.wait)())
        try:
            for _ in range(20):
                await (await self.start(nothing)).result()
            checks = [task for task in asyncio.all_tasks() if "Django" in task.get_name()]
            assert len(checks) == 1
        finally:
            may_end.set()
            await slow_query


class InTransaction(TestCase):
    async def test_async_steps_leave_the_transaction_of_a_test_open(self):
        configure(0)
        backend = await async_pid()
        async with MemoryNode(actors=[Tasks]) as node:
            for kind in ("async ORM", "method", "bridged"):
                assert await node.actor(Tasks, "a").query(kind) == backend
            assert await node.actor(Tasks, "a").query("plain") != backend
        assert await async_pid() == backend


unittest.main(argv=sys.argv[:1], verbosity=2)
