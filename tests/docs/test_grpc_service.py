"""The service of "Put your gRPC service on three nodes" keeps the page's promises, on three processes."""

import asyncio
import importlib
import json
import re
import signal
import subprocess
from pathlib import Path

import pytest

from orbit_lite.rpc import Aborted, BalancedChannel, Channel, FailedPrecondition, InvalidArgument
from tests import needs
from tests.docs.pages import _BLOCK, commands

PAGE = (Path(__file__).parents[2] / "docs/app/grpc-service.md").read_text(encoding="utf-8")
FILES = {name: code for _, name, code in _BLOCK.findall(PAGE) if name}
#: The commands that start the nodes, by the node's name.
STARTS = {
    found[1]: command
    for language, _, code in _BLOCK.findall(PAGE)
    if language == "console"
    for command, _ in commands(code, with_output=True)
    if (found := re.match(r"env NAME=(\w+)", command))
}
PORTS = {name: re.search(r"--grpc-port (\d+)", command)[1] for name, command in STARTS.items()}
LARGEST = 2**63 - 1


def test_the_service_has_at_most_40_lines():
    assert len(FILES["counters.py"].splitlines()) <= 40


@pytest.fixture
def counters(reader):
    """Start the page's nodes, and return its generated module once all of them vote."""
    pytest.importorskip("grpc_tools")
    for name, code in FILES.items():
        reader.save(name, code)
    reader.run("the page", re.search("orbit-lite generate .*", PAGE)[0], None)
    for command in STARTS.values():
        reader.run("the page", command, "serving …")
    reader.run("the page", "orbit-lite raft status", "…\n" + "(default:…) … yes …\n" * 3)
    return importlib.import_module("counters_proto.counters")


def find_leader():
    status = json.loads(subprocess.check_output(["orbit-lite", "raft", "status", "--json"]))
    return status["leader"].strip("()").removeprefix("default:")


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs.signals
@needs.shell
def test_each_request_counts_once_through_an_overflow_and_a_killed_leader(reader, counters):
    addresses = {name: reader._real(f"127.0.0.1:{port}") for name, port in PORTS.items()}

    async def add(channel, amount, request_id, name="visits"):
        addition = counters.Addition(name=name, amount=amount, request_id=request_id)
        return (await counters.CountersStub(channel).add(addition, timeout=120)).value

    async def check_answers(node):
        async with Channel(addresses[node]) as channel:
            assert await add(channel, 5, "first") == 5
            with pytest.raises(Aborted, match="outside the range of int64"):
                await add(channel, LARGEST, "overflow")
            with pytest.raises(FailedPrecondition):
                await add(channel, 6, "first")
            with pytest.raises(InvalidArgument):
                await add(channel, 1, "")

    async def count(channel, name, halfway):
        for number in range(1, 41):
            assert await add(channel, 1, str(number), name) == number
            if number == 20:
                halfway.set()

    async def kill_under_load(leader):
        halfway = asyncio.Event()
        async with BalancedChannel(list(addresses.values())) as channel, asyncio.TaskGroup() as writers:
            for name in "abcdef":
                writers.create_task(count(channel, name, halfway))
            await halfway.wait()
            reader._running.pop(STARTS[leader]).stop(signal.SIGKILL)

    async def add_one(node, request_id):
        async with Channel(addresses[node]) as channel:
            return await add(channel, 1, request_id)

    for node in STARTS:
        asyncio.run(check_answers(node))
    leader = find_leader()
    asyncio.run(kill_under_load(leader))
    survivors = sorted(STARTS.keys() - {leader})
    for node in survivors:
        asyncio.run(check_answers(node))
    assert asyncio.run(add_one(survivors[0], "after the kill")) == 6

    reader.run("the page", STARTS[leader], "serving …")
    assert asyncio.run(add_one(leader, "after the kill")) == 6
    assert asyncio.run(add_one(leader, "after the restart")) == 7
    assert reader._running.pop(STARTS[leader]).stop(signal.SIGTERM) == 0
