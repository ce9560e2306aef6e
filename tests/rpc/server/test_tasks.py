"""A task that user code can see belongs to one call."""

import asyncio
import sys
from contextlib import asynccontextmanager

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib.const import Cardinality

from orbit_lite.rpc import Cancelled


@pytest.fixture(params=["default", "eager"])
async def factory(request):
    if request.param == "eager":
        if sys.version_info < (3, 12):
            pytest.skip("asyncio has no eager tasks")
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("cardinality", Cardinality)
async def test_guard_interceptor_and_handler_have_one_task_that_ends_with_the_call(serve, factory, cardinality, waits):
    seen, ended = {}, asyncio.Queue()

    def note(call) -> bool:
        seen.setdefault(asyncio.current_task(), []).append(call.metadata["number"])
        return True

    @asynccontextmanager
    async def interceptor(call):
        note(call)
        yield
        note(call)

    async def handler(call):
        asyncio.current_task().add_done_callback(ended.put_nowait)
        request = await call.recv_message()
        if waits:
            await asyncio.sleep(0)
        note(call)
        await call.send_message(request)

    served = await serve(handler, cardinality, guard=note, interceptors=[interceptor])
    for numbers in ("0", "1", "2", "345"):
        await asyncio.gather(*(served.unary(metadata={"number": number}) for number in numbers))
    assert sorted(seen.values()) == [[number] * 4 for number in "012345"]
    assert {await ended.get() for _ in seen} == set(seen)


async def test_cancelling_the_tasks_of_finished_calls_hits_nobody(serve, factory):
    tasks = []

    async def handler(call):
        hits = [task.cancel() for task in tasks]
        tasks.append(asyncio.current_task())
        await call.recv_message()
        await asyncio.sleep(0)
        await call.send_message(StringValue(str(sum(hits))))

    served = await serve(handler)
    assert [await served.unary() for _ in range(4)] == ["0"] * 4


async def test_cancelling_the_task_of_a_running_call_ends_that_call(serve, factory):
    async def handler(call):
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    served = await serve(handler)
    with pytest.raises(Cancelled):
        await served.unary()
    assert served.server.in_flight == 0


async def test_the_task_is_one_of_the_loops_and_comes_from_its_factory(serve):
    class Marked(asyncio.Task):
        pass

    async def handler(call):
        await call.recv_message()
        task = asyncio.current_task()
        assert task.get_loop() is asyncio.get_running_loop()
        assert task in asyncio.all_tasks()
        await call.send_message(StringValue(type(task).__name__))

    served = await serve(handler)
    assert await served.unary() == "Task"
    asyncio.get_running_loop().set_task_factory(lambda loop, work, **options: Marked(work, loop=loop, **options))
    assert await served.unary() == "Marked"
