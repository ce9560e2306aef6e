"""What a newcomer does first, typed into this system's own shell, in a folder with a blank and an accent."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import sysconfig
from contextlib import ExitStack
from pathlib import Path

import pytest

pytestmark = [pytest.mark.repeated(by="systems"), pytest.mark.slow, pytest.mark.timeout(300)]

PAGE = Path(__file__).parents[2] / "docs/app/transactions.md"
#: Further options of each node. It stops when its input is closed.
SERVE = "--actors bank --grpc-port 0 --http-port off --log-level error --json --die-with-parent"


class Terminal:
    """Runs commands in a folder, with the programs of this Python on PATH."""

    def __init__(self, folder: Path, nodes: ExitStack) -> None:
        self.folder = folder
        self._nodes = nodes
        programs = [sysconfig.get_path("scripts"), str(Path(sys.executable).parent), os.environ["PATH"]]
        self._environment = {**os.environ, "PATH": os.pathsep.join(programs)}

    def save(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text, encoding="utf-8")

    def start(self, command: str | list[str], **options) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            shell=isinstance(command, str),
            cwd=self.folder,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            **options,
        )

    def run(self, command: str) -> str:
        """Return the output of a command, which must succeed."""
        process = self.start(command)
        output, errors = process.communicate()
        assert process.returncode == 0, output + errors
        return output.strip()

    def serve(self, command: str) -> str:
        """Start a node that runs until the test ends, and return its URL."""
        process = self.start(f"{command} {SERVE}")
        self._nodes.callback(process.communicate)
        ready = json.loads(process.stdout.readline() or "{}")
        assert "url" in ready, (ready, process.stderr.read())
        return ready["url"]


@pytest.fixture
def terminal(tmp_path):
    """A terminal in a folder that has the manual's bank.py."""
    folder = tmp_path / "mon café"
    folder.mkdir()
    bank = re.search(r"```python bank\.py\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)[1]
    with ExitStack() as nodes:
        terminal = Terminal(folder, nodes)
        terminal.save("bank.py", bank)
        yield terminal


def test_the_demo_conserves_the_money(terminal):
    terminal.save("transfers.csv", "from,to,amount\n" + "Ada,Žofie,7\nŽofie,王芳,3\n" * 30)
    assert "Money is conserved: 3 accounts" in terminal.run("orbit-lite demo --no-keep --input transfers.csv")


def test_the_readmes_bank_pays_once_and_comes_back_from_a_backup_by_the_printed_command(terminal):
    assert terminal.run("python bank.py") == "500"
    assert terminal.run("python bank.py") == "500"

    terminal.run("orbit-lite backup bank.backup --data-dir bank")
    advice = terminal.run(f'orbit-lite restore bank.backup --data-dir "{Path("new data", "restored")}"')
    url = terminal.serve(re.search(r"orbit-lite serve .*", advice)[0])
    assert terminal.run(f"orbit-lite invoke Account alice balance --endpoint {url}") == "1500"


@pytest.mark.usefixtures("new_authority")  # skips where nothing can sign
def test_two_nodes_form_a_cluster_with_tls(terminal):
    first = terminal.serve("orbit-lite serve --new-cluster --node-id one")
    invitation = terminal.run(f"orbit-lite invite --cluster-file one.orbit/cluster.pem --endpoint {first}")
    second = terminal.serve(f"orbit-lite serve --node-id two {re.search(r'--join [^ ]+', invitation)[0]}")
    assert second.startswith("https://")
    invoke = "orbit-lite invoke --cluster-file one.orbit/cluster.pem Account alice"
    assert terminal.run(f"{invoke} credit 1000 --endpoint {first}") == "1000"
    assert terminal.run(f"{invoke} balance --endpoint {second}") == "1000"


REPORTS = """
import asyncio
from datetime import datetime
from zoneinfo import ZoneInfo

from orbit_lite import ActorContext, OrbitNode, actor, workflow

async def write(due: datetime) -> str:
    return due.isoformat()

@actor("Reports")
class Reports:
    context: ActorContext

    @workflow(every="30 2 * * *", zone="Europe/Berlin")
    async def nightly(self, due: datetime) -> str:
        return await self.context.step("write", write, due)

async def main():
    async with OrbitNode(port=0, data_dir="reports", actors=[Reports]) as node:
        print(await node.actor(Reports, "by hand").nightly(datetime(2030, 7, 1, tzinfo=ZoneInfo("Europe/Berlin"))))

asyncio.run(main())
"""


def test_a_workflow_with_a_time_zone_runs(terminal):
    terminal.save("reports.py", REPORTS)
    assert terminal.run("python reports.py") == "2030-07-01T00:00:00+02:00"


def test_a_generated_message_is_encoded(terminal):
    pytest.importorskip("grpc_tools")
    terminal.save("shop.proto", 'syntax = "proto3";\npackage shop;\n// Für 王芳\nmessage Order { int32 number = 1; }\n')
    terminal.run("orbit-lite generate --out shop_proto shop.proto")
    assert terminal.run('python -c "from shop_proto.shop import Order; print(bytes(Order(7)).hex())"') == "0807"


#: Windows sends Ctrl-C only to all programs of a console, so this one joins the console of the process in argv.
CTRL_C = """
import ctypes, sys

kernel = ctypes.windll.kernel32
kernel.FreeConsole()
assert kernel.AttachConsole(int(sys.argv[1]))
assert kernel.SetConsoleCtrlHandler(None, True)
assert kernel.GenerateConsoleCtrlEvent(0, 0)
"""


def test_ctrl_c_stops_a_node_in_good_order(terminal):
    # Without a shell, which would get the signal too, and have an exit status of its own.
    command = [sys.executable, "-m", "orbit_lite", "serve", "--data-dir", "bank", *SERVE.split()]
    own_console = getattr(subprocess, "CREATE_NO_WINDOW", 0)
    with terminal.start(command, creationflags=own_console) as node:
        url = json.loads(node.stdout.readline())["url"]
        assert terminal.run(f"orbit-lite invoke Account alice credit 7 --endpoint {url}") == "7"
        if sys.platform == "win32":
            subprocess.run([sys.executable, "-c", CTRL_C, str(node.pid)], check=True)
        else:
            node.send_signal(signal.SIGINT)
        assert node.wait(120) == 0
        assert node.stderr.read() == ""


GRPCIO_PROGRAM = """
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

key, certificate, roots = (Path(name).read_bytes() for name in ("key.pem", "certificate.pem", "roots.pem"))
methods = {"Shout": grpc.unary_unary_rpc_method_handler(lambda request, context: request.upper())}
server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Echo", methods)])
port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)], roots, True))
server.start()
credentials = grpc.ssl_channel_credentials(roots, key, certificate)
with grpc.secure_channel(f"127.0.0.1:{port}", credentials, [("grpc.ssl_target_name_override", "localhost")]) as channel:
    print(channel.unary_unary("/Echo/Shout")(b"hello").decode(), "orbit_lite" in Path(grpc.__file__).parts)
server.stop(None).wait()
"""


def test_a_program_for_grpcio_runs_with_mutual_tls(terminal, authority):
    authority.issue(into=terminal.folder)
    terminal.save("roots.pem", authority.roots.read_text(encoding="ascii"))
    terminal.save("program.py", GRPCIO_PROGRAM)
    assert terminal.run("python -m orbit_lite.grpcio program.py") == "HELLO True"
