"""One OrbitClient in many event loops, threads and processes; and an embedded node that other threads call."""

import asyncio
import gc
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from pathlib import Path

import pytest

from orbit_lite import ConfigurationError, Executed, OrbitClient, OrbitNode, actor
from orbit_lite.errors import ConnectError, TimeoutError
from orbit_lite.rpc import Channel, ConnectionPool
from orbit_proto.orbit.shared import ConnectionInfoRequestProto, ConnectionServiceStub
from tests import needs
from tests.helpers.bank import Funds
from tests.helpers.programs import run_python
from tests.helpers.waiting import until


@actor("Account")
class Account(Funds):
    async def thread(self) -> int:
        return threading.get_ident()

    async def count(self):
        yield 1
        yield 2


@pytest.fixture
async def node():
    async with OrbitNode(port=0, actors=[Account]) as node:
        yield node


@pytest.fixture(params=["asyncio", "uvloop"])
def new_loop(request):
    return pytest.importorskip(request.param).new_event_loop


def run(new_loop, work):
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(work)


def run_and_just_close(new_loop, work):
    loop = new_loop()
    try:
        return loop.run_until_complete(work)
    finally:
        loop.close()


async def no_connections(node):
    await until(lambda: not node.server._connections.open)


async def add_in_every_way(client):
    account = client.actor(Account, "a")
    await account.add(1)
    await client.transact(account.add, 1)
    async with aclosing(account.count()) as values:
        assert [value async for value in values] == [1, 2]
    return weakref.ref(asyncio.get_running_loop())


# ---------------------------------------------------------------- loops


@pytest.mark.parametrize("runner", [run, run_and_just_close])
@pytest.mark.parametrize("target", ["{url}", "{url},http://localhost:{port}"])
async def test_loops_take_turns_and_each_leaves_nothing_behind(node, new_loop, runner, target, caplog):
    client = OrbitClient(target.format(url=node.url, port=node.port))
    loops = [await asyncio.to_thread(runner, new_loop, add_in_every_way(client)) for _ in range(4)]
    assert await node.actor(Account, "a").add(0) == 8
    await no_connections(node)
    for _ in range(8 if sys.implementation.name == "pypy" else 1):  # PyPy frees one layer of finalizers each time
        gc.collect()
    assert [loop() for loop in loops[:-1]] == [None] * 3
    assert not [record for record in caplog.records if record.name == "asyncio"]


async def test_a_loop_that_is_only_paused_keeps_its_connection_while_others_come_and_go(node):
    client = OrbitClient(node.url)
    account = client.actor(Account, "a")

    def program():
        with asyncio.Runner() as paused:
            return [paused.run(account.add(1)), asyncio.run(account.add(1)), paused.run(account.add(1))]

    assert await asyncio.to_thread(program) == [1, 2, 3]
    await no_connections(node)


async def test_loops_of_several_threads_call_at_once(node, new_loop):
    together = threading.Barrier(4)

    async def calls(account):
        together.wait(30)
        return [await account.add(1) for _ in range(25)]

    async with OrbitClient(node.url) as client:
        account, here = client.actor(Account, "a"), asyncio.get_running_loop()
        with ThreadPoolExecutor(4) as threads:
            seen = await asyncio.gather(
                *(here.run_in_executor(threads, run, new_loop, calls(account)) for _ in range(4))
            )
        assert sorted(one for some in seen for one in some) == list(range(1, 101))
        assert await account.add(0) == 100


async def test_any_loop_closes_the_connections_of_all_and_later_calls_do_not_run(node, new_loop):
    client = OrbitClient(node.url)
    account = client.actor(Account, "a")
    await client.transact(account.add, 1)
    await asyncio.to_thread(run, new_loop, client.close())
    await no_connections(node)
    for call in (account.add(1), asyncio.to_thread(run, new_loop, account.add(1))):
        with pytest.raises(ConnectError, match="the client is closed") as caught:
            await call
        assert caught.value.executed is Executed.NO
    assert await node.actor(Account, "a").add(0) == 1


async def test_a_client_adds_no_task_that_a_program_would_wait_for(node):
    async def program():
        await OrbitClient(node.url).actor(Account, "a").add(1)
        return asyncio.all_tasks() - {asyncio.current_task()}

    assert not await asyncio.to_thread(asyncio.run, program())


@pytest.mark.parametrize("make", [Channel.from_url, lambda url: ConnectionPool().channel(url)])
async def test_a_channel_dials_again_in_the_next_loop(node, new_loop, make):
    stub = ConnectionServiceStub(make(node.url))
    for _ in range(3):
        work = stub.get_connection_info(ConnectionInfoRequestProto(), timeout=30)
        assert (await asyncio.to_thread(run, new_loop, work)).node_id.key == node.node_id.key
    await no_connections(node)


class AheadLoop(asyncio.SelectorEventLoop):
    """Its clock has counted the machine's sleep, as uvloop's does on macOS."""

    def time(self):
        return super().time() + 5_000


def test_deadlines_hold_in_a_loop_with_another_clock():
    @actor("Slow")
    class Slow:
        async def wait(self, seconds: float) -> bool:
            return await asyncio.sleep(seconds, True)

    async def program():
        async with OrbitNode(port=0, actors=[Slow]) as node, OrbitClient(node.url) as client:
            assert [await client.actor(Slow, "a").wait(0.03) for _ in range(2)] == [True, True]
            with pytest.raises(TimeoutError):
                await client.actor(Slow, "a", timeout=0.05).wait(3600)

    run(AheadLoop, program())


# ---------------------------------------------------------------- fork


async def printed_by(program, *arguments):
    """Run a function of forking.py in a new process, and return the words that it prints."""
    command = ["-W", "error::ResourceWarning", Path(__file__).with_name("forking.py"), program]
    done = await asyncio.to_thread(run_python, *command, *arguments, timeout=50)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


@pytest.mark.slow
@needs.fork
async def test_forked_children_have_their_own_call_ids(node, monkeypatch):
    ids, handle = [], node.actors.handle

    def note(request, **options):
        ids.append(request.call_id)
        return handle(request, **options)

    monkeypatch.setattr(node.actors, "handle", note)
    monkeypatch.setattr(type(node.actors._at_once), "run", lambda *_, **__: None)
    assert await printed_by("before_and_after_use", node.url) == ["1", "2", "3", "4", "5", "6"]
    assert len(set(ids)) == 6


@pytest.mark.slow
@needs.fork
@pytest.mark.parametrize("kind", ["asyncio", "uvloop"])
async def test_a_child_leaves_its_parents_connections_and_transaction_alone(node, kind):
    pytest.importorskip(kind)
    assert await printed_by("inside_a_transaction", node.url, kind) == ["child", "1", "parent", "20", "dials", "1", "1"]


@pytest.mark.slow
@needs.fork
async def test_a_node_that_was_made_before_a_fork_starts_once_and_serves_only_its_process():
    assert await printed_by("with_a_node", "") == ["refused", "NO", "1", "stopped"]


@pytest.mark.slow
@needs.fork
async def test_a_node_with_files_starts_only_in_the_process_that_made_it(tmp_path):
    assert await printed_by("with_a_node", tmp_path) == ["stopped", "refused", "NO", "1"]


# ---------------------------------------------------------------- an embedded node


async def test_calls_of_other_threads_run_in_the_nodes_loop(node, new_loop):
    account = node.actor(Account, "a")

    async def program():
        with pytest.raises(ConfigurationError, match="streams only to its own event loop"):
            await anext(account.count())
        await node.transact(account.add, 5, id="five")
        return await account.thread(), await account.add(1), (await node.outcome("five")).is_committed

    assert await asyncio.to_thread(run, new_loop, program()) == (threading.get_ident(), 6, True)


async def test_a_call_that_the_nodes_blocked_loop_did_not_take_never_runs(node):
    with ThreadPoolExecutor() as threads:
        error = threads.submit(asyncio.run, node.actor(Account, "a", timeout=0.05).add(1)).exception()
    assert isinstance(error, TimeoutError)
    assert error.executed is Executed.NO
    await asyncio.to_thread(asyncio.run, node.actor(Account, "a").add(0))  # it waits behind the first one
    assert await node.actor(Account, "a").add(0) == 0


def test_a_node_whose_loop_does_not_run_refuses_calls():
    with asyncio.Runner() as paused:
        node = paused.run(OrbitNode(port=0, actors=[Account]).__aenter__())
        with pytest.raises(ConfigurationError, match="does not run now") as caught:
            asyncio.run(node.actor(Account, "a").add(1))
        assert caught.value.executed is Executed.NO
        assert paused.run(node.actor(Account, "a").add(0)) == 0
        paused.run(node.stop())
