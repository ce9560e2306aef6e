"""Law 6: the way of starting changes nothing that a caller or the program can see."""

import asyncio
import json
import os
import platform
import signal
import socket
import time

import pytest

from tests import needs
from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import CALLERS, Cell
from tests.laws.serving.ways import PATIENCE, WAYS, Served

APP = "lifetime:app"
SLOW_WAYS = {"uvicorn", "grpclib"}


def need_our_sockets(way):
    if way in ("uvicorn", "grpclib"):
        pytest.skip("another library's server makes its own sockets")


def callers_of(way):
    return [caller for caller, port in CALLERS.items() if port in WAYS[way]]


async def ask(served, caller, question, host="127.0.0.1"):
    async with Cell(served, caller, host) as cell:
        outcome = await cell.call(requests=[Note(question)])
    assert outcome.status == "OK", outcome
    return Note().parse(*outcome.replies).text


def is_refused(port):
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) != 0


@needs.ipv6
@pytest.mark.slow
async def test_the_wildcard_of_ipv6_takes_both_families_and_each_peer_keeps_its_address(way, tmp_path):
    need_our_sockets(way)
    with Served(way, APP, tmp_path, bind="::") as served:
        for caller in callers_of(way):
            for host in ("::1", "127.0.0.1"):
                assert await ask(served, caller, "peer", host) == host


@needs.linux
async def test_a_connection_sends_without_delay(served, caller):
    no_delay, _, _ = json.loads(await ask(served, caller, "options"))
    assert no_delay


@needs.linux
async def test_a_connection_is_probed_as_the_configuration_says(served, caller):
    need_our_sockets(served.way)
    _, keep_alive, idle = json.loads(await ask(served, caller, "options"))
    assert (keep_alive, idle) == (1, 77)


@needs.signals
@pytest.mark.slow
async def test_ctrl_c_lets_the_process_pool_of_a_worker_finish(tmp_path):
    with Served("workers", APP, tmp_path) as served:
        answer = asyncio.create_task(ask(served, "native", "wait_in_process"))
        await served.until(lambda: served.events)
        os.killpg(served.process.pid, signal.SIGINT)
        await served.until(lambda: is_refused(served.port))
        (tmp_path / "go").touch()
        assert await answer == "finished"


@needs.signals
@pytest.mark.slow
@pytest.mark.parametrize("question", ["wait", "wait_at_exit"])
@pytest.mark.parametrize("command", ["run", "workers"])
async def test_a_sigterm_that_is_repeated_at_once_cuts_neither_the_drain_nor_the_exit(command, question, tmp_path):
    with Served(command, APP, tmp_path) as served:
        answer = asyncio.create_task(ask(served, "native", question))
        await served.until(lambda: served.events or answer.done())
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            os.killpg(served.process.pid, signal.SIGTERM)
            await asyncio.sleep(0.05)
        (tmp_path / "go").touch()
        assert await asyncio.to_thread(served.process.wait, PATIENCE) == 0
        assert "finished" in [await answer, *served.events]


@needs.signals
@pytest.mark.slow
@pytest.mark.parametrize("question", ["wait", "wait_at_exit"])
@pytest.mark.parametrize("command", ["run", "workers"])
async def test_a_later_sigterm_stops_at_once(command, question, tmp_path):
    with Served(command, APP, tmp_path, options=["--drain-timeout=1h"]) as served:
        answer = asyncio.gather(ask(served, "native", question), return_exceptions=True)
        await served.until(lambda: served.events or answer.done())
        served.process.terminate()
        await served.until(lambda: is_refused(served.port))
        await asyncio.sleep(1)
        served.stop()
        assert "finished" not in [*await answer, *served.events]


@pytest.mark.slow
@needs.signals
async def test_the_program_ends_by_pythons_own_steps(way, tmp_path):
    with Served(way, APP, tmp_path, options=["--drain-timeout=10s"]) as served:
        await ask(served, callers_of(way)[0], "leave_work")
        assert served.stop() == 0
    assert served.events == ["thread", "atexit"], served.log
    if platform.python_implementation() == "CPython":
        assert (tmp_path / "unflushed").read_text("utf-8") == "flushed"


@needs.signals
@pytest.mark.slow
async def test_a_drain_closes_the_ports_and_finishes_running_calls(way, tmp_path):
    if way == "grpclib":
        pytest.skip("grpclib's server has no drain")
    callers = callers_of(way)
    with Served(way, APP, tmp_path) as served:
        answers = asyncio.gather(*[ask(served, caller, "wait") for caller in callers])
        await served.until(lambda: len(served.events) == len(callers))
        served.process.terminate()
        await served.until(lambda: all(is_refused(port) for port in (served.port, served.http_port) if port))
        (tmp_path / "go").touch()
        assert await answers == ["finished"] * len(callers)
        assert await asyncio.to_thread(served.process.wait, PATIENCE) == 0
