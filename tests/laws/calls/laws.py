"""The three laws of calls. Each gets a `Cell` and its situation, and runs without pytest, in any process."""

import asyncio
import time
from contextlib import contextmanager, nullcontext

import orbit_lite.grpcio as grpc
from orbit_lite.errors import ConfigurationError, OrbitError
from tests.laws.calls.clients import CLIENTS
from tests.laws.calls.server import ECHO, HANG
from tests.laws.calls.situations import SITUATIONS, Cell

#: Seconds by which a deadline's timer may be late on any loop.
PRECISION = 0.01


@contextmanager
def busy_loop(cell):
    """Block the running loop once in each turn. Yield a list of the times at which those turns begin."""
    loop = asyncio.get_running_loop()
    turns = []

    def turn():
        nonlocal handle
        if not cell.client.has_own_loop:
            turns.append(time.monotonic())
        cell.block()
        handle = loop.call_soon(turn)

    handle = loop.call_soon(turn)
    try:
        yield turns
    finally:
        handle.cancel()


def succeeds_within_twenty_turns(cell, situation):
    async def finish(call):
        with busy_loop(cell) as turns:
            assert await call == b"hello"
        assert len(turns) <= 20, f"the call took {len(turns)} turns"

    situation(cell, lambda: finish(cell.client.call(ECHO, b"hello", 20)))


def is_refused_after_a_fork(cell, situation):
    async def probe():
        (error,) = await asyncio.gather(cell.echo(), return_exceptions=True)
        assert isinstance(error, ConfigurationError), error
        assert "before a fork" in str(error)

    situation(cell, probe)


async def status_of(call):
    try:
        await call
    except grpc.RpcError as error:
        return error.code().name
    except OrbitError as error:
        return error.code.name
    return "OK"


def ends_within_three_turns_of_its_deadline(cell, situation, *, timeout_in_turns, size=1, is_frozen=False):
    async def finish(call, timeout):
        with cell.server.frozen() if is_frozen else nullcontext(), busy_loop(cell) as turns:
            status = await status_of(call)
        assert status == "DEADLINE_EXCEEDED", status
        late = [began for began in turns if began > turns[0] + timeout + PRECISION]
        assert len(late) <= 3, f"the call ended {len(late)} turns after its deadline"

    def probe():
        timeout = timeout_in_turns * cell.turn
        return finish(cell.client.call(HANG, bytes(size), timeout), timeout)

    situation(cell, probe)


def runs_no_loop_and_closes_no_client(cell, situation):
    situation(cell, cell.echo)
    assert cell.uninvited_runs == 0, "the library has run the loop"
    asyncio.run(cell.echo())


def check(law, client, situation, server, **options):
    """Check a law for the client and the situation with these names."""
    cell = Cell(CLIENTS[client](server), server)
    try:
        law(cell, SITUATIONS[situation], **options)
    finally:
        asyncio.run(cell.client.close())
