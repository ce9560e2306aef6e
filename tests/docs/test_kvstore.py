"""The key-value store of docs/examples, as three processes."""

import asyncio
import json
import runpy
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

PROGRAM = Path(__file__).parents[2] / "docs" / "examples" / "kvstore.py"
EXAMPLE = runpy.run_path(str(PROGRAM))


@pytest.mark.slow
@pytest.mark.pypy
@pytest.mark.timeout(600)
async def test_the_store_and_its_locks_survive_a_kill_and_a_stop_of_the_leader(tmp_path, reserve_port):
    raft_ports, client_ports = ([reserve_port() for _ in range(3)] for _ in range(2))
    program = [sys.executable, str(PROGRAM), "--raft-ports", ",".join(map(str, raft_ports))]
    program += ["--client-ports", ",".join(map(str, client_ports))]
    processes = {}

    def start(number):
        process = processes[number] = stack.enter_context(subprocess.Popen([*program, "serve", number], cwd=tmp_path))
        stack.callback(process.kill)

    async def execute(do, ports=client_ports, **arguments):
        while "unavailable" in (reply := await EXAMPLE["execute"](ports, {"do": do, **arguments})):
            assert sum(process.poll() is None for process in processes.values()) >= 2, reply  # else they are only slow
        return reply

    async def write_until_stopped():
        while is_writing:
            assert await execute("put", key=str(len(written)), value="x") == {"ok": True}
            written.append(str(len(written)))

    with ExitStack() as stack:
        for number in "123":
            start(number)
        held = (await execute("lock", name="long", owner="ann", seconds=3600))["token"]
        written, is_writing = [], True
        writing = asyncio.create_task(write_until_stopped())
        stale = (await execute("lock", name="short", owner="ann", seconds=2))["token"]

        leader = (await execute("status"))["leader"][-1]
        processes[leader].kill()
        processes[leader].wait()

        assert await execute("lock", name="long", owner="bob", seconds=1) == {"refused": "ann has the lock"}
        assert await execute("put", key="total", value="1", lock="long", token=held) == {"ok": True}
        is_writing = False
        await writing
        while "token" not in (taken := await execute("lock", name="short", owner="bob", seconds=3600)):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        assert taken["token"] > stale
        assert await execute("put", key="total", value="2", lock="short", token=stale) == {
            "refused": "the token is stale"
        }

        start(leader)
        for key in written:
            assert await execute("get", [client_ports[int(leader) - 1]], key=key) == {"value": "x"}
        assert json.loads(await asyncio.to_thread(subprocess.check_output, [*program, "get", "total"])) == {
            "value": "1"
        }

        leader = (await execute("status"))["leader"][-1]
        port = client_ports[int(leader) - 1]
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            since = (await execute("status", [port]))["applied"]  # so the earlier connection is accepted, too
            processes[leader].terminate()
            await asyncio.sleep(0.2)
            put = {"do": "put", "key": "late", "value": "x"}
            writer.write(json.dumps({"command": put, "client": "late", "since": since}).encode() + b"\n")
            assert json.loads(await reader.readline()) == {"ok": True}
        assert await asyncio.to_thread(processes[leader].wait) == 0
        assert await execute("get", key="late") == {"value": "x"}


def test_the_store_refuses_malformed_commands_and_an_expiry_after_a_renewal():
    store = EXAMPLE["Store"]()
    for data in (b"\xff", b"[]", b'{"do": "put"}', b'{"do": "put", "key": "", "value": "", "lock": []}'):
        assert b"malformed" in store.apply(1, data)
    assert b"needs its lock" in store.apply(1, b'{"do": "put", "key": "", "value": "", "token": 3}')
    lock = b'{"do": "lock", "name": "x", "owner": "ann", "seconds": 1}'
    assert store.apply(2, lock) == store.apply(3, lock) == b'{"token": 2}'
    store.apply(4, b'{"do": "expire", "name": "x", "renewed": 2}')
    copy = EXAMPLE["Store"]()
    copy.restore(store.snapshot())
    assert copy.apply(5, b'{"do": "unlock", "name": "x", "token": 2}') == b'{"ok": true}'
    assert not copy.locks
