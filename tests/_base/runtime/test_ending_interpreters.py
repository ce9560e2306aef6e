"""No thread of ours keeps an interpreter from ending, and the program's `atexit` handlers can make calls."""

import asyncio
import subprocess
import sys
from importlib.util import find_spec

import pytest

from orbit_lite import OrbitNode, actor

pytestmark = pytest.mark.slow


@actor("Bell")
class Bell:
    async def ring(self) -> str:
        return "ding"


#: Each defines `call`, which returns a true value, and leaves its client open.
CLIENTS = {
    "channel": """
from orbit_lite import BlockingChannel
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
health = BlockingChannel("localhost", PORT).stub(HealthStub, timeout=60)
streams = []
def call():
    streams.append(health.watch(HealthCheckRequest()))
    return next(streams[-1]).status and health.check(HealthCheckRequest()).status
""",
    "client": """
from orbit_lite import BlockingClient
orbit = BlockingClient(f"http://localhost:{PORT}", request_timeout=60)
bell = orbit.actor("Bell", "a")
def call():
    return bell.invoke("ring") and orbit.transact(bell.invoke, "ring")
""",
    "grpcio": """
import orbit_lite.grpcio as grpc
channel = grpc.insecure_channel(f"localhost:{PORT}")
streams = []
def call():
    streams.append(channel.unary_stream("/grpc.health.v1.Health/Watch")(b"", timeout=60))
    return next(streams[-1]) and channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=60)
""",
    "asyncio": """
import asyncio
from orbit_lite import ConnectionPool
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
health = HealthStub(ConnectionPool().channel(f"localhost:{PORT}"))
def call():
    return asyncio.run(health.check(HealthCheckRequest(), timeout=60)).status
""",
}

#: Its first handler is older than the import of the library, so it runs after any handler of the library.
PROGRAM = """
import atexit
def report(when):
    print(when, bool(call()), flush=True)
atexit.register(report, "early")
{client}
atexit.register(report, "late")
if {calls_before}:
    call()
"""

#: Each runs the program in an interpreter of some kind, and then prints "ended".
HOSTS = {
    "python": "import atexit, sys; atexit.register(print, 'ended'); exec(sys.argv[1], {})",
    "subinterpreter": "import _testcapi, sys; _testcapi.run_in_subinterp(sys.argv[1]); print('ended')",
    "executor": """
import concurrent.futures, sys
with concurrent.futures.InterpreterPoolExecutor(1) as executor:
    executor.submit(exec, sys.argv[1], {}).result()
print('ended')
""",
    # As after Py_Initialize in a C program. Python flushes stdout after the handlers, when threads have to be gone.
    "embedded": """
import sys, threading
class Output:
    write = sys.stdout.write
    closed = False
    def flush(self, flush=sys.stdout.flush):
        if sys.is_finalizing() and sys.stdout is self:
            sys.stdout = sys.__stdout__
            print('ended' if threading.active_count() == 1 else threading.enumerate())
        flush()
sys.orig_argv, sys.stdout = [], Output()
exec(sys.argv[1], {})
""",
}


def skip_without(host):
    if host != "python" and sys.implementation.name != "cpython":
        pytest.skip("only CPython has such interpreters")
    if host == "subinterpreter" and find_spec("_testcapi") is None:
        pytest.skip("this Python lacks _testcapi")
    if host == "executor" and sys.version_info < (3, 14):
        pytest.skip("InterpreterPoolExecutor needs Python 3.14")


async def run_in(host, program):
    command = [sys.executable, "-c", HOSTS[host], program]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False, timeout=120)
    return done.returncode, done.stdout.split(), done.stderr


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize(
    ("host", "calls_before"), [*((host, True) for host in HOSTS), ("python", False), ("subinterpreter", False)]
)
async def test_exit_handlers_make_calls_and_then_the_interpreter_ends(host, client, calls_before):
    skip_without(host)
    if client == "grpcio" and not calls_before and sys.version_info[:2] == (3, 12):
        pytest.skip("Python 3.12 starts no thread in an exit handler")
    async with OrbitNode(port=0, actors=[Bell]) as node:
        program = f"PORT = {node.server.port}" + PROGRAM.format(client=CLIENTS[client], calls_before=calls_before)
        assert await run_in(host, program) == (0, ["late", "True", "early", "True", "ended"], "")


@pytest.mark.parametrize("host", ["subinterpreter", "executor"])
async def test_the_threads_of_a_node_that_was_not_closed_end_too(host, tmp_path):
    skip_without(host)
    program = f"""
import asyncio, logging
from orbit_lite import OrbitNode, actor, blocking
logging.disable()
@actor("Bell")
class Bell:
    @blocking
    def ring(self) -> str:
        return "ding"
async def main():
    node = await OrbitNode(port=0, actors=[Bell], data_dir={str(tmp_path)!r}).__aenter__()
    print(await node.actor(Bell, "a").ring(), flush=True)
asyncio.run(main())
"""
    status, words, _ = await run_in(host, program)
    assert (status, words) == (0, ["ding", "ended"])
