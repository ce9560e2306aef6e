"""The situations of the table. A further situation is one more entry of `SITUATIONS`.

Each gets a `Cell` and a function `probe`. It prepares the cell's client, and then awaits `probe()`, which checks a law.
"""

import asyncio
import os
import signal
import time
import traceback
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any

from tests.laws.calls.server import ECHO, Remote

#: Seconds of a turn that a client takes for a rest of its loop.
LONG_TURN = 0.06


@dataclass
class Cell:
    """One client in one situation.

    Attributes:
        turn: the least seconds that a turn of the loop takes during a probe.
        backlog_turns: the further turns that a call may take, one for each 64 KB of a backlog.
        uninvited_runs: how often another library's loop was run while the program closed it.
    """

    client: Any
    server: Remote
    turn: float = 0.012
    backlog_turns: int = 0
    uninvited_runs: int = 0

    async def echo(self):
        assert await self.client.call(ECHO, b"hello", 30) == b"hello"

    def block(self):
        """Block the loop for a turn. However busy the machine is, the server does its part meanwhile."""
        time.sleep(self.turn)
        self.server.settle()


async def in_order(*steps):
    for step in steps:
        await step()


def fresh_loop(cell, probe):
    asyncio.run(in_order(probe, probe))


def made_at_rest(cell, probe):
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        for _ in range(2):
            loop.run_until_complete(probe())
            loop.run_until_complete(cell.echo())


def loop_for_each_call(cell, probe):
    asyncio.run(cell.echo())
    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(in_order(probe))
    asyncio.run(in_order(probe))


@asynccontextmanager
async def unread_stream(cell):
    """Follow a stream, and begin the block after a long turn in which a message has arrived."""
    has_begun = asyncio.Event()
    following = asyncio.create_task(cell.client.follow(has_begun.set))
    await has_begun.wait()
    cell.turn = LONG_TURN
    cell.block()
    yield
    assert following.cancel(), following.exception()


def long_turns_beside_a_stream(cell, probe):
    async def main():
        async with unread_stream(cell):
            await probe()

    asyncio.run(main())


def restart_during_a_rest(restart, cell, probe):
    with asyncio.Runner() as runner:
        runner.run(cell.echo())
        restart(cell.server)
        time.sleep(LONG_TURN)
        runner.run(in_order(probe))


def kill_behind_a_backlog(cell, probe):
    """The end of the connection waits in the server's system, behind data for which the client's socket has no room."""

    async def main():
        has_begun = asyncio.Event()
        following = asyncio.create_task(cell.client.follow(has_begun.set))
        await has_begun.wait()
        await asyncio.sleep(LONG_TURN)
        cell.server.flood()
        cell.backlog_turns = 10
        cell.server.kill_and_restart()
        time.sleep(LONG_TURN)  # noqa: ASYNC251
        try:
            await probe()
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    asyncio.run(main())


def in_child(probe):
    """Check a law in a forked child, on a new loop."""
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        try:
            signal.alarm(50)
            asyncio.run(in_order(probe))
        except BaseException:  # noqa: BLE001
            os.write(writer, traceback.format_exc().encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, encoding="utf-8") as pipe:
        failure = pipe.read()
    assert (os.waitpid(child, 0)[1], failure) == (0, ""), failure


def child_of_idle_parent(cell, probe):
    with asyncio.Runner() as runner:
        runner.run(cell.echo())
        in_child(probe)
        runner.run(cell.echo())


async def fork_during_a_call(cell, probe, turns):
    call = asyncio.create_task(cell.echo())
    for _ in range(turns):
        await asyncio.sleep(0)
    if cell.client.has_own_loop:  # Python cannot fork safely while a thread starts or imports
        await call
    in_child(probe)
    await call


def child_of_busy_parent(cell, probe):
    async def main():
        async with unread_stream(cell):
            await fork_during_a_call(cell, probe, 1)

    asyncio.run(main())


def child_of_dialling_parent(cell, probe):
    for turns in 1, 5:
        asyncio.run(fork_during_a_call(cell, probe, turns))


def run_and_close(loop, work):
    with closing(loop):
        loop.run_until_complete(work())


#: Qt crashes if the garbage collector frees a loop's timers in another thread, such as that of a blocking client.
qt_loops = []


def run_in_qt(work):
    application = import_module("PySide6.QtCore").QCoreApplication
    qt_loops.append(import_module("qasync").QEventLoop(application.instance() or application([])))
    run_and_close(qt_loops[-1], work)


def run_in_trio(work):
    trio_asyncio = import_module("trio_asyncio")
    trio_asyncio.run(trio_asyncio.aio_as_trio(work))


class ForeignLoop(asyncio.SelectorEventLoop):
    """Like the loops of other libraries, it has a `run_forever` of its own. But it needs no package."""

    def run_forever(self):
        super().run_forever()


#: For each library, a function that runs a coroutine function on a new loop, and closes the loop.
LIBRARIES = {
    "uvloop": lambda work: run_and_close(import_module("uvloop").new_event_loop(), work),
    "qasync": run_in_qt,
    "rloop": lambda work: run_and_close(import_module("rloop").new_event_loop(), work),
    "trio_asyncio": run_in_trio,
}
RUNNERS = LIBRARIES | {"subclass": lambda work: run_and_close(ForeignLoop(), work)}


async def shut_down_generators(cell):
    await cell.echo()
    await asyncio.get_running_loop().shutdown_asyncgens()


async def kill(cell):
    await cell.echo()
    cell.server.kill_and_restart()
    time.sleep(LONG_TURN)  # noqa: ASYNC251


def other_loop(run, prepare, cell, probe):
    async def work():
        loop = asyncio.get_running_loop()
        loop.run_forever = partial(run_again, loop.run_forever)
        if prepare is not None:
            await prepare(cell)
        await probe()

    def run_again(run_forever):
        cell.uninvited_runs += 1
        run_forever()

    for _ in range(2):
        run(work)


def qt_stops_during_a_dial(cell, probe):
    """qasync runs one more turn after it has stopped, in which asyncio knows no running loop."""

    async def give_up_after(turns):
        call = asyncio.create_task(cell.echo())
        for _ in range(turns):
            await asyncio.sleep(0)
        call.cancel()

    for turns in range(1, 8):
        run_in_qt(partial(give_up_after, turns))
    run_in_qt(partial(in_order, probe))


SITUATIONS = {
    "fresh": fresh_loop,
    "made_at_rest": made_at_rest,
    "loop_for_each_call": loop_for_each_call,
    "long_turns": long_turns_beside_a_stream,
    "restart": partial(restart_during_a_rest, Remote.restart),
    "kill": partial(restart_during_a_rest, Remote.kill_and_restart),
    "kill-backlog": kill_behind_a_backlog,
    "fork-idle": child_of_idle_parent,
    "fork-busy": child_of_busy_parent,
    "fork-dialling": child_of_dialling_parent,
    "qasync-dialling": qt_stops_during_a_dial,
    **{name: partial(other_loop, run, None) for name, run in RUNNERS.items()},
    **{f"{name}-after_shutdown": partial(other_loop, run, shut_down_generators) for name, run in RUNNERS.items()},
    **{f"{name}-kill": partial(other_loop, run, kill) for name, run in LIBRARIES.items()},
}
