"""`orbit-lite run` in a process of its own, with a user's module and its generated package."""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from importlib.util import find_spec

import pytest

from orbit_lite._base.runtime.stacks import READS_OTHER_THREADS
from orbit_lite.cli.main import main
from orbit_lite.errors import OrbitError
from orbit_lite.rpc import BlockingChannel, ResourceExhausted, Unauthenticated
from orbit_proto.grpc.health.v1 import HealthCheckRequest, HealthStub
from tests import needs
from tests.helpers.waiting import block_until

pytestmark = [needs.signals, pytest.mark.pypy]

PATIENCE = 60
WORKERS = ("--workers", 2)
in_both_modes = pytest.mark.parametrize("mode", [(), WORKERS], ids=["one process", "workers"])

PROTO = """
syntax = "proto3";
package till;
message Note { string text = 1; }
service Till { rpc Do(Note) returns (Note); }
"""
PROGRAM = """
import asyncio, os, signal, sys, time
from contextlib import asynccontextmanager
from orbit_lite.rpc import ServerApp, ServerConfig, Unauthenticated, current_call, in_thread
from orbit_lite.services import GrpcHealthService, ServingStatus
from till_proto.till import Note, TillBase

asyncio.run(asyncio.sleep(0))  # no loop runs during the import

def say(text):
    os.write(1, f"{text}\\n".encode())

class Till(TillBase):
    def __init__(self):
        if os.path.exists("broken"):
            raise LookupError("no database")

    async def do(self, note):
        if note.text == "wait":
            say("waiting")
            while not os.path.exists("go"):
                await asyncio.sleep(0.01)
        if note.text == "stay":
            say("staying")
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.1)
                say("left")
        while note.text == "block":
            time.sleep(0.05)  # of two signals at once, the second may go to another thread, and interrupt no sleep
        identity = current_call().identity
        answers = {"pid": os.getpid(), "modules": " ".join(sys.modules), "who": identity and identity.name}
        return Note(text=str(answers.get(note.text, "done")))

class Awaits(TillBase):
    async def do(self, note):
        say("stuck")
        await asyncio.Event().wait()  # Awaits

class InThread(TillBase):
    @in_thread
    def do(self, note):
        say("stuck")
        time.sleep(1000)  # InThread

class Blocks(TillBase):
    async def do(self, note):
        say("stuck")
        while True: time.sleep(0.05)  # Blocks

def with_own_handler():
    signal.signal(signal.SIGUSR1, lambda *_: say("mine"))
    return Till()

async def opened():
    yield [Till()]
    say("closed")

async def hangs():
    say("opening")
    await asyncio.Event().wait()

async def mail():
    while not os.path.exists("fail"):
        await asyncio.sleep(0.01)
    os.remove("fail")
    raise ConnectionError("no mail server")

async def mailing():
    async with asyncio.TaskGroup() as group:
        group.create_task(mail())
        yield Till()
        say("closed")

async def mailing_by_anyio():
    import anyio
    async with anyio.create_task_group() as group:
        group.start_soon(mail)
        yield Till()
        say("closed")

async def awaits_its_mail():
    async with asyncio.TaskGroup() as group:
        group.create_task(mail())
        yield Till()
        await asyncio.Event().wait()

def crashes():
    os._exit(3)

def guard(call) -> bool:
    if "token" not in call.metadata:
        raise Unauthenticated("no token")
    return True

@asynccontextmanager
async def announce(call):
    say(call.method.path)
    yield

def guarded():
    return ServerApp([Till()], guard=guard, interceptors=[announce], config=ServerConfig(max_message_size=9000))

sick = GrpcHealthService()
sick.state.set("till.Till", ServingStatus.NOT_SERVING)
"""


@pytest.fixture(scope="module")
def generated(tmp_path_factory):
    if not find_spec("grpc_tools") and not shutil.which("protoc"):
        pytest.skip("protoc is not installed")
    folder = tmp_path_factory.mktemp("project")
    (folder / "till.proto").write_text(PROTO, "utf-8")
    (folder / "till.py").write_text(PROGRAM, "utf-8")
    assert main(["generate", "-I", str(folder), "-o", str(folder / "till_proto"), str(folder / "till.proto")]) == 0
    return folder


class Command(subprocess.Popen):
    def __init__(self, folder, arguments, launcher):
        environ = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
        port = [] if any("unix:" in str(argument) for argument in arguments) else ["-p", "0"]
        words = [sys.executable, *launcher, "run", *port, "--json", *map(str, arguments)]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        super().__init__(words, cwd=folder, env=environ, encoding="utf-8", start_new_session=True, **pipes)

    def ready(self):
        line = self.stdout.readline()
        assert line, self.stderr.read()
        self.about = json.loads(line)
        self.port = self.about["port"]
        return self

    def logs(self, text):
        return next(line for line in self.stderr if text in line)

    def error(self):
        out, err = self.communicate(timeout=PATIENCE)
        assert (self.returncode, out) == (1, ""), err
        assert not re.search("^Traceback", err, re.MULTILINE)
        self.log = err
        return json.loads(err.splitlines()[-1])["error"]["message"]

    def do(self, text, **options):
        """Call the service on a new connection. A HealthCheckRequest has the same bytes as a Note."""
        with BlockingChannel("localhost", self.port, **options) as channel:
            method = channel.unary_unary("/till.Till/Do", bytes, HealthCheckRequest.FromString)
            return method(HealthCheckRequest(text)).service

    def health(self, service=""):
        with BlockingChannel("127.0.0.1", self.port) as channel:
            return channel.stub(HealthStub).check(HealthCheckRequest(service)).status.name

    def http(self, path, text=None, context=None):
        port = int(self.about["http_url"].rpartition(":")[2])
        connection = (
            HTTPSConnection("localhost", port, context=context) if context else HTTPConnection("localhost", port)
        )
        with closing(connection):
            headers = {"content-type": "application/json", "origin": "https://shop.example"}
            connection.request("POST" if text else "GET", path, text and json.dumps({"text": text}), headers)
            with connection.getresponse() as response:
                return response.read().decode(), response.headers


@pytest.fixture
def run(generated, tmp_path):
    shutil.copytree(generated, tmp_path, dirs_exist_ok=True)
    commands = []

    def start(*arguments, launcher=("-m", "orbit_lite")):
        commands.append(Command(tmp_path, arguments, launcher))
        return commands[-1]

    yield start
    for command in commands:
        with command, suppress(ProcessLookupError, PermissionError):
            os.killpg(command.pid, signal.SIGKILL)


@pytest.fixture
def threads():
    pool = ThreadPoolExecutor()
    yield pool
    pool.shutdown(wait=False)


eventually = partial(block_until, every=0.05, within=PATIENCE, ignoring=(OrbitError, OSError))


@pytest.mark.slow
def test_without_flags_it_serves_health_and_reflection_and_loads_nothing_durable(run, capsys):
    command = run("till:Till").ready()
    url = f"http://127.0.0.1:{command.port}"
    expected = {"url": url, "http_url": None, "pid": command.pid, "services": ["till.Till"]}
    assert expected.items() <= command.about.items()
    assert command.health() == command.health("till.Till") == "SERVING"
    assert main(["call", url, "till.Till/Do", "-d", '{"text": "modules"}']) == 0
    packages = set(re.findall(r"orbit_lite\.(\w+)", capsys.readouterr().out))
    assert "rpc" in packages
    assert not packages & {"node", "actors", "directory", "raft"}


@pytest.mark.slow
def test_the_users_health_service_is_kept_and_reflection_can_be_turned_off(run):
    command = run("till:Till", "till:sick", "--no-reflection").ready()
    assert (command.health(), command.health("till.Till")) == ("SERVING", "NOT_SERVING")
    assert main(["call", command.about["url"], "list"]) == 1


@pytest.mark.slow
def test_the_arguments_of_an_app_apply_to_all_calls_but_health_checks(run):
    command = run("till:guarded").ready()
    assert command.health() == "SERVING"
    with pytest.raises(Unauthenticated):
        command.do("")
    assert command.do("", metadata={"token": "1"}) == "done"
    assert command.stdout.readline() == "/till.Till/Do\n"
    with pytest.raises(ResourceExhausted):
        command.do("x" * 9001, metadata={"token": "1"})
    for what in ("list", "till.Till/Do"):
        assert main(["call", command.about["url"], what]) == 1
        assert main(["call", command.about["url"], what, "-H", "token: 1"]) == 0


@pytest.mark.slow
@in_both_modes
def test_sigterm_reports_not_serving_frees_the_port_finishes_calls_and_cleans_up(run, mode, threads, tmp_path):
    command = run("till:opened", "-H", 0, *mode).ready()
    os.killpg(command.pid, signal.SIGHUP)
    native = threads.submit(command.do, "wait")
    web = threads.submit(command.http, "/till.Till/Do", "wait")
    assert command.stdout.readline() == command.stdout.readline() == "waiting\n"
    with BlockingChannel("127.0.0.1", command.port) as channel:
        statuses = channel.stub(HealthStub).watch(HealthCheckRequest("till.Till"))
        assert next(statuses).status.name == "SERVING"
        os.killpg(command.pid, signal.SIGTERM)  # as systemd does
        assert [reply.status.name for reply in statuses] == ["NOT_SERVING"]
    eventually(lambda: socket.create_server(("127.0.0.1", command.port)).close() is None)
    (tmp_path / "go").touch()
    assert native.result() == json.loads(web.result()[0])["text"] == "done"
    assert command.stdout.read().split() == ["closed"] * (2 if mode else 1)
    assert command.wait(PATIENCE) == 0


@pytest.mark.slow
@in_both_modes
def test_a_blocked_loop_is_reported_and_a_second_signal_ends_it(run, mode, threads):
    command = run("till:Till", "--drain-timeout", "1h", *mode).ready()
    blocked = threads.submit(command.do, "block")
    assert re.search(
        r"till.py:\d+ do" if READS_OTHER_THREADS else "an unknown line", command.logs("the event loop is blocked")
    )
    command.send_signal(signal.SIGINT)
    command.terminate()
    assert command.wait(PATIENCE) == 0
    assert isinstance(blocked.exception(), OrbitError)


@pytest.mark.parametrize(
    ("service", "mode", "calls"),
    [
        ("Awaits", (), 12),
        pytest.param("InThread", WORKERS, 1, marks=needs.other_stacks),
        pytest.param("Blocks", (), 1, marks=pytest.mark.slow),
    ],
)
def test_sigusr1_logs_the_line_of_each_stuck_handler_in_each_worker(run, service, mode, calls):
    command = run(f"till:{service}", "--log-level", "error", *mode).ready()
    line = next(number for number, text in enumerate(PROGRAM.splitlines(), 1) if text.endswith(f"# {service}"))
    with ThreadPoolExecutor(calls) as threads, ExitStack() as stack:
        stack.callback(os.killpg, command.pid, signal.SIGKILL)
        for _ in range(calls):
            threads.submit(command.do, "a secret", metadata={"pin": "a secret"})
            assert command.stdout.readline() == "stuck\n"
        for _ in range(100):  # the handler has still to get from `say` to its line
            command.send_signal(signal.SIGUSR1)
            events = [json.loads(command.stderr.readline()) for _ in range(calls + (2 if mode else 1))]
            stuck = [event["msg"] for event in events if f"till.py:{line} do" in event["msg"]]
            if len(stuck) == calls:
                break
    assert len(stuck) == calls
    assert stuck[0].startswith("/till.Till/Do from 127.0.0.1:")
    assert len({event["pid"] for event in events}) == (2 if mode else 1)
    assert "secret" not in str(events)


@pytest.mark.slow
def test_a_programs_own_handler_keeps_sigusr1(run):
    command = run("till:with_own_handler").ready()
    command.send_signal(signal.SIGUSR1)
    assert command.stdout.readline() == "mine\n"


@pytest.mark.slow
@in_both_modes
def test_a_signal_ends_a_start_that_hangs(run, mode):
    command = run("till:hangs", "--drain-timeout", "1h", *mode)
    assert command.stdout.readline() == "opening\n"
    command.terminate()
    assert command.wait(PATIENCE) == 0
    assert "ready" not in command.stdout.read()


@pytest.mark.slow
def test_sigterm_during_a_slow_import_is_handled_as_process_1_of_a_container_needs(run, tmp_path):
    (tmp_path / "heavy.py").write_text("import time\nprint('importing')\nwhile True: time.sleep(0.05)", "utf-8")
    command = run("heavy:Model")
    assert command.stdout.readline() == "importing\n"
    command.terminate()
    assert command.wait(PATIENCE) == 0


@pytest.mark.slow
def test_an_http_call_that_outlasts_the_drain_gets_a_status_and_ends_before_the_clean_up(run, threads):
    command = run("till:opened", "-H", 0, "--drain-timeout", "100ms").ready()
    web = threads.submit(command.http, "/till.Till/Do", "stay")
    assert command.stdout.readline() == "staying\n"
    command.terminate()
    assert json.loads(web.result()[0])["code"] == "unavailable"
    assert command.stdout.read().split() == ["left", "closed"]


@pytest.mark.slow
def test_a_module_of_the_user_hides_none_that_the_http_port_needs(run, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/email.py").touch()
    command = run("till:Till", "-H", 0, "--app-dir", "app").ready()
    assert json.loads(command.http("/till.Till/Do", "x")[0]) == {"text": "done"}


@pytest.mark.slow
def test_starting_workers_take_one_each_of_the_63_handles_that_windows_can_wait_for(run):
    program = (
        "import multiprocessing.connection as c; wait = c.wait; "
        "c.wait = lambda handles, timeout=None: wait(handles, timeout) if len(handles) <= 3 else exit('too many'); "
        "import orbit_lite.__main__"
    )
    assert run("till:Till", *WORKERS, launcher=("-c", program)).ready().do("") == "done"


@pytest.mark.slow
@in_both_modes
def test_a_constructor_that_raises_ends_the_command_and_names_its_line(run, mode, tmp_path):
    (tmp_path / "broken").touch()
    assert re.match(r"till:Till failed: LookupError: no database \(.*till.py, line", run("till:Till", *mode).error())


UNSTARTABLE = """
import asyncio, logging.config
logging.config.dictConfig({"version": 1})

async def look_up(key):
    return {}[key]

async def app():
    async with asyncio.TaskGroup() as group:
        group.create_task(look_up("data" + "base"))
        group.create_task(look_up("ca" + "che"))
"""


@pytest.mark.parametrize(
    ("last_line", "options"),
    [
        ("", ()),
        pytest.param("", (*WORKERS, "--log-format", "text"), marks=pytest.mark.slow),
        pytest.param("asyncio.run(app())", ("--log-level", "critical"), marks=pytest.mark.slow),
    ],
)
def test_a_failed_start_shows_the_traceback_of_each_exception(run, last_line, options, tmp_path):
    (tmp_path / "shop.py").write_text(UNSTARTABLE + last_line, "utf-8")
    command = run("shop:app", *options)
    command.error()
    for text in ("KeyError: 'database'", "KeyError: 'cache'", " look_up"):
        assert text in command.log


@pytest.mark.parametrize(
    ("name", "when"),
    [
        ("mailing", "serving"),
        pytest.param("mailing", "draining", marks=pytest.mark.slow),
        pytest.param("mailing", "in a worker", marks=pytest.mark.slow),
        pytest.param("mailing_by_anyio", "serving", marks=pytest.mark.slow),
    ],
)
def test_a_failed_background_task_lets_calls_finish_and_is_logged(run, name, when, threads, tmp_path):
    if name == "mailing_by_anyio":
        pytest.importorskip("anyio")
    command = run(f"till:{name}", *(["--workers", 1] if when == "in a worker" else [])).ready()
    call = threads.submit(command.do, "wait")
    assert command.stdout.readline() == "waiting\n"
    if when == "draining":
        command.terminate()
        command.logs("stopping")
    (tmp_path / "fail").touch()
    command.logs("a background task")
    (tmp_path / "go").touch()
    assert call.result() == "done"
    assert command.stdout.readline() == "closed\n"
    assert "in mail" in json.loads(command.logs("no mail server"))["traceback"]
    if when == "in a worker":
        command.logs("ended with 1")
        eventually(lambda: command.do("") == "done")
    else:
        assert "a background task" in command.logs('{"error"')
        assert command.wait(PATIENCE) == 1


@pytest.mark.slow
def test_a_failed_background_task_is_logged_although_the_clean_up_waits_for_it(run, tmp_path):
    command = run("till:awaits_its_mail", "--drain-timeout", "100ms").ready()
    (tmp_path / "fail").touch()
    command.logs("no mail server")
    assert command.wait(PATIENCE) == 1


ENDING = """
import atexit, concurrent.futures
atexit.register(say, "atexit")
pool = concurrent.futures.ProcessPoolExecutor(1)
pool.submit(int).result()
"""


@pytest.mark.slow
def test_a_spawned_worker_ends_its_process_pool_and_runs_atexit(run, tmp_path):
    (tmp_path / "till.py").write_text(PROGRAM + ENDING, "utf-8")
    program = "import orbit_lite._base.system.processes as p; p.START_METHOD = 'spawn'; import orbit_lite.__main__"
    command = run("till:Till", "--workers", 1, launcher=("-c", program)).ready()
    command.terminate()
    assert command.communicate(timeout=PATIENCE)[0] == "atexit\n"


LAUNCHER = """
import atexit, multiprocessing, os, tempfile, time
from orbit_lite.cli.main import main

if __name__ == "__main__":
    atexit.register(print, "the launcher's atexit")
    helper = multiprocessing.Process(target=time.sleep, args=[600], daemon=True)
    helper.start()
    with tempfile.TemporaryDirectory() as folder:
        print(main(), os.path.exists(folder), helper.is_alive())
"""


@pytest.mark.slow
def test_a_worker_runs_its_own_exit_steps_but_not_those_of_a_launcher(run, tmp_path, monkeypatch):
    monkeypatch.setenv("PYPY_GC_INCREMENT_STEP", "1MB")  # else PyPy starts the launcher again, with a second helper
    (tmp_path / "till.py").write_text(PROGRAM + ENDING, "utf-8")
    (tmp_path / "launch.py").write_text(LAUNCHER, "utf-8")
    command = run("till:Till", "--workers", 1, launcher=["launch.py"]).ready()
    command.terminate()
    assert command.communicate(timeout=PATIENCE)[0].splitlines() == ["atexit", "0 True True", "the launcher's atexit"]


@pytest.mark.slow
def test_a_worker_that_dies_during_its_start_ends_the_command(run):
    assert "ended before it served" in run("till:crashes", *WORKERS).error()


@pytest.mark.slow
@in_both_modes
def test_the_port_of_another_command_is_refused_even_before_that_serves(run, mode):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    assert run("till:hangs", "-p", port, *WORKERS).stdout.readline() == "opening\n"
    assert "another process has it" in run("till:Till", "-p", port, *mode).error()


@pytest.mark.slow
def test_a_killed_worker_is_replaced_until_none_serves_and_none_can_start(run, tmp_path):
    command = run("till:Till", *WORKERS).ready()
    first, second = (int(re.search(r"is process (\d+)", command.logs("is process"))[1]) for _ in range(2))
    (tmp_path / "broken").touch()
    os.kill(first, signal.SIGKILL)
    command.logs("worker 0 cannot start")
    assert command.do("pid") == str(second)
    (tmp_path / "broken").unlink()
    pids = {second}
    eventually(lambda: pids.add(int(command.do("pid"))) or len(pids) == 2)
    (tmp_path / "broken").touch()
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    assert "no database" in command.error()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="a spawned worker needs the folder")
def test_a_worker_is_replaced_after_the_current_folder_was_deleted(run, generated, tmp_path):
    command = run("till:Till", "--app-dir", generated, "--workers", 1).ready()
    first = command.do("pid")
    shutil.rmtree(tmp_path)  # as a deployment prunes its old releases
    os.kill(int(first), signal.SIGKILL)
    eventually(lambda: command.poll() is not None or command.do("pid") != first)
    assert command.poll() is None, command.stderr.read()


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.slow)])
def test_the_http_port_allows_an_origin_and_has_the_metrics_of_all_workers(run, method):
    program = f"import orbit_lite._base.system.processes as p; p.START_METHOD = {method!r}; import orbit_lite.__main__"
    command = run("till:Till", "-H", 0, "--origin", "https://shop.example", *WORKERS, launcher=("-c", program)).ready()
    assert command.http("/till.Till/Do", "x")[1]["access-control-allow-origin"] == "https://shop.example"
    for _ in range(9):
        command.do("")
    text, _ = command.http("/metrics")
    assert sum(map(int, re.findall(r"rpc_server_call_duration_seconds_count{.*Till/Do.*} (\d+)", text))) == 10
    assert re.findall(r'orbit_loop_lag_seconds{worker="(\d)"}', text) == ["0", "1"]
    for spelling in "/%6detrics", "%2fmetrics", "//metrics", "/metrics/":
        assert "orbit_loop_lag_seconds" not in command.http(spelling)[0]


def trusting(authority, client=None):
    context = ssl.create_default_context(cafile=authority.roots)
    context.set_alpn_protocols(["h2", "http/1.1"])
    if client is not None:
        context.load_cert_chain(client.certificate, client.key)
    return context


@pytest.mark.slow
def test_with_roots_both_ports_demand_a_certificate_and_only_health_works_without_tls(run, authority, generated):
    own, client = authority.issue(), authority.issue(dns="")
    command = run(
        "till:Till", "-H", 0, "--certificate", own.certificate, "--key", own.key, "--roots", own.roots
    ).ready()
    assert command.do("who", ssl=trusting(authority, client)) == "spiffe://test/someone"
    assert "done" in command.http("/till.Till/Do", "x", trusting(authority, client))[0]
    tls = map(str, ["--certificate", client.certificate, "--key", client.key, "--roots", own.roots])
    method = ["till.Till/Do", *tls, "--descriptors", str(generated / "till_proto" / "descriptors.binpb")]
    for url in command.about["url"], f"grpc-web+{command.about['http_url']}":
        assert main(["call", url.replace("127.0.0.1", "localhost"), *method]) == 0
    assert command.health() == "SERVING"
    with pytest.raises(OrbitError):
        command.do("", ssl=trusting(authority))
    with pytest.raises(Unauthenticated, match="needs TLS"):
        command.do("")
    with pytest.raises((ssl.SSLError, ConnectionError, RuntimeError)):  # the last is how PyPy reports a reset
        command.http("/till.Till/Do", "x", trusting(authority))


@pytest.mark.slow
def test_without_roots_everybody_is_served_and_both_ports_follow_a_renewal(run, authority, new_authority, tmp_path):
    own = authority.issue(into=tmp_path / "tls")
    command = run("till:Till", "-H", 0, "--certificate", own.certificate, "--key", own.key).ready()
    assert command.do("who", ssl=trusting(authority, own)) == "None"
    successor = new_authority()
    successor.issue(into=tmp_path / "tls")
    eventually(lambda: command.do("", ssl=trusting(successor)) == "done")
    eventually(lambda: "done" in command.http("/till.Till/Do", "x", trusting(successor))[0])


@pytest.mark.slow
def test_an_expired_certificate_ends_the_command(run, authority):
    own = authority.issue(days=-1)
    assert "expired" in run("till:Till", "--certificate", own.certificate, "--key", own.key).error()


@pytest.mark.slow
def test_reload_outlasts_a_mistake_and_serves_the_changed_code(run, tmp_path):
    command = run("till:Till", "--reload").ready()
    (tmp_path / "till.py").write_text("def (", "utf-8")
    command.logs("starts again when")
    (tmp_path / "till.py").write_text(PROGRAM.replace('"done"', '"changed"'), "utf-8")
    assert command.ready().do("") == "changed"


@pytest.mark.slow
@needs.unix_sockets
def test_reload_serves_the_changed_code_on_a_unix_socket_that_health_and_call_reach(run, tmp_path, monkeypatch, capsys):
    with tempfile.TemporaryDirectory() as folder:  # `tmp_path` may be too long for a socket
        address = f"unix://{folder}/till.sock"
        monkeypatch.setenv("PORT", "1")  # a platform's variable is no contradiction
        command = run("till:Till", "--reload", "--bind", address).ready()
        assert (command.about["url"], command.port) == (f"unix:{folder}/till.sock", None)
        (tmp_path / "till.py").write_text(PROGRAM.replace('"done"', '"changed"'), "utf-8")
        command.ready()
        assert main(["call", address, "till.Till/Do", "--json"]) == 0
        assert json.loads(capsys.readouterr().out) == {"text": "changed"}
        assert main(["health", address]) == 0
        monkeypatch.setenv("ORBIT_BIND", address)
        assert main(["health"]) == 0


@pytest.mark.slow
def test_reload_serves_an_app_dir_once_its_missing_package_has_appeared(run, tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "till.py").rename(tmp_path / "src/till.py")
    (tmp_path / "till_proto").rename(tmp_path / "away")
    missing = run("till:Till")
    assert "was not found" in missing.error()
    assert "Traceback" not in missing.log
    command = run("till:Till", "--reload", "--app-dir", "src")
    command.logs("starts again when")
    (tmp_path / "away").rename(tmp_path / "src/till_proto")  # its files keep their old times
    assert command.ready().do("") == "done"
    shutil.rmtree(tmp_path / "src/till_proto")
    (tmp_path / "src/till.py").touch()  # the watcher may not have seen the package yet
    command.logs("starts again when")
    assert main(["generate", "-I", str(tmp_path), "-o", f"{tmp_path}/src/till_proto", f"{tmp_path}/till.proto"]) == 0
    assert command.ready().do("") == "done"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("till", "is not MODULE:NAME"),
        ("till:Till -b 0.0.0.0", "--insecure"),
        ("till:Till -b localhost:80", "--grpc-port"),
        ("till:Till -b unix-abstract:till", "write unix:PATH"),
        ("till:Till -b unix://till.sock", "names no socket"),
        ("till:Till -b unix:till.sock -p 50051", "leave out --grpc-port"),
        ("till:Till -b unix:till.sock --socket-mode rw", "three octal digits"),
        ("till:Till -b unix:till.sock -H 0 --origin https://shop.example", "needs --insecure"),
        ("till:Till --socket-mode 660", "needs --bind unix:PATH"),
        ("till:Till --app-dir no_such_folder", "does not exist"),
        ("till:Till --origin https://shop.example", "needs --http-port"),
        ("till:Till --workers 0", "--workers"),
        ("till:Till --workers auto --reload", "leave out --workers"),
    ],
)
def test_options_that_cannot_work_are_wrong_usage(arguments, message, capsys):
    assert main(["run", *arguments.split()]) == 2
    assert message in capsys.readouterr().err
