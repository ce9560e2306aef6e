"""The three laws of calls. Each gets a `Cell` and its situation, and runs without pytest, in any process."""

import asyncio
import time
from contextlib import contextmanager, nullcontext
from math import inf

import orbit_lite.grpcio as grpc
from orbit_lite.errors import ConfigurationError, OrbitError
from tests.laws.calls.clients import CLIENTS
from tests.laws.calls.server import ECHO, HANG, HELD, HOLD
from tests.laws.calls.situations import SITUATIONS, Cell

#: Seconds by which a deadline's timer may be late on any loop.
PRECISION = 0.01


@contextmanager
def busy_loop(cell, timeout=inf):
    """Block the running loop once in each turn. Yield a list that says for each turn whether it began too late.

    The turn that nears the deadline lasts until every timer for that deadline is due. The turns after it are late.
    The clock at a turn's callback cannot tell that, because an earlier callback of the same turn may have taken long.

    Args:
        timeout: seconds from the first turn to the deadline.
    """
    loop = asyncio.get_running_loop()
    turns = []

    def turn(deadline=None, is_late=False):
        nonlocal handle
        deadline = deadline or time.monotonic() + timeout
        if not cell.client.has_own_loop:
            turns.append(is_late)
        cell.block()
        left = deadline - time.monotonic()
        is_due = left < PRECISION
        if is_due:
            time.sleep(max(0, left + PRECISION))
        handle = loop.call_soon(turn, deadline, is_due)

    handle = loop.call_soon(turn)
    try:
        yield turns
    finally:
        handle.cancel()


def succeeds_within_twenty_turns(cell, situation):
    async def finish(call):
        with busy_loop(cell) as turns:
            assert await call == b"hello"
        assert len(turns) <= 20 + cell.backlog_turns, f"the call took {len(turns)} turns"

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


def ends_within_four_turns_of_its_deadline(cell, situation, *, timeout_in_turns, size=1, is_frozen=False):
    async def finish(call, timeout):
        with cell.server.frozen() if is_frozen else nullcontext(), busy_loop(cell, timeout) as turns:
            status = await status_of(call)
        assert status == "DEADLINE_EXCEEDED", status
        assert sum(turns) <= 4, f"the call ended {sum(turns)} turns after its deadline"

    def probe():
        timeout = timeout_in_turns * cell.turn
        return finish(cell.client.call(HANG, bytes(size), timeout), timeout)

    situation(cell, probe)


def answer_in_time_counts(cell, situation):
    async def is_answered_in_time(timeout):
        deadline = time.monotonic() + timeout
        calls = asyncio.gather(*[status_of(cell.client.call(HOLD, request, timeout)) for request in HELD])
        while not calls.done() and not cell.server.answer_held_calls():  # noqa: ASYNC110
            await asyncio.sleep(0.002)
        is_in_time = time.monotonic() < deadline - timeout / 2
        time.sleep(timeout + 2 * PRECISION)  # noqa: ASYNC251
        statuses = await calls
        assert not is_in_time or statuses == list(HELD.values()), statuses
        return is_in_time

    async def probe():
        for timeout in 0.15, 0.6, 2.4, 10:  # a busy machine needs longer
            if await is_answered_in_time(timeout):
                return
        raise AssertionError("the calls did not reach the server")

    situation(cell, probe)


def runs_no_loop_and_closes_no_client(cell, situation, *, may_run_loop):
    situation(cell, cell.echo)
    assert may_run_loop or cell.uninvited_runs == 0, "the library has run the loop"
    asyncio.run(cell.echo())


def check(law, client, situation, server, **options):
    """Check a law for the client and the situation with these names."""
    cell = Cell(CLIENTS[client](server), server)
    try:
        law(cell, SITUATIONS[situation], **options)
    finally:
        asyncio.run(cell.client.close())
