import asyncio
import threading
import traceback

import pytest

from orbit_lite._base.runtime.internals import running_loop
from orbit_lite.grpcio._threads import shared_loop
from tests.laws.neighbours.scene import Echo


@pytest.fixture
async def echo():
    async with Echo() as service:
        yield service


@pytest.fixture
async def watched(monkeypatch):
    """Watch the tasks of each event loop and all joins, and fail the test at its end."""
    faults = []

    def make_task(loop, work, **options):
        async def run():
            try:
                return await work
            except Exception as error:
                faults.append(f"{work.__qualname__} raised {error!r}")
                raise

        task = asyncio.Task(run(), loop=loop, **options)
        task.add_done_callback(lambda _: work.close())
        return task

    def init_loop(loop, plain_init=asyncio.BaseEventLoop.__init__):
        plain_init(loop)
        loop.set_task_factory(make_task)

    def join(thread, timeout=None, plain_join=threading.Thread.join):
        caller = traceback.extract_stack(limit=2)[0].name
        # The last step of asyncio.run, and the exception for Windows that the reference names.
        is_allowed = caller == "shutdown_default_executor" or thread.name == "accept"
        if running_loop() is not None and not is_allowed:
            faults.append(f"{caller} joined {thread.name}")
        plain_join(thread, timeout)

    factories = {loop: loop.get_task_factory() for loop in (asyncio.get_running_loop(), shared_loop())}
    for loop in factories:
        loop.set_task_factory(make_task)
    monkeypatch.setattr(asyncio.BaseEventLoop, "__init__", init_loop)
    monkeypatch.setattr(threading.Thread, "join", join)
    yield
    for loop, factory in factories.items():
        loop.set_task_factory(factory)
    assert faults == []
