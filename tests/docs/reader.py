"""Somebody who follows a page of the documentation, on a machine that stands for several.

Each page has a folder of its own. Ports 8000 and 50051 to 50060 become free ones, and the machines 10.0.0.1,
10.0.0.2 … become addresses of this one.
A token such as `ORB1-<digest>-<secret>` becomes the last one that a node has printed.
"""

from __future__ import annotations

import ast
import asyncio
import inspect
import io
import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
import tomllib
import types
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from datetime import datetime
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement

from orbit_lite.cli.main import main
from orbit_lite.node import NodeConfig
from orbit_lite.testing.etcd import LocalEtcd, find_etcd

ROOT = Path(__file__).parents[2]
NOTES = "docs/examples/notes"
PATIENCE = 120.0  # seconds without any output
PAUSE = 0.2  # seconds before a question is repeated: each costs both sides a TLS handshake
#: What a reader has whose page says `<!-- a cluster runs -->`.
CLUSTER = (
    "orbit-lite serve --new-cluster --node-id node-1 --bind 10.0.0.1 --actors bank",
    "orbit-lite serve --join ORB1-<digest>-<secret>@10.0.0.1:50051 --node-id node-2 --bind 10.0.0.2 --actors bank",
    "orbit-lite serve --join ORB1-<digest>-<secret>@10.0.0.1:50051 --node-id node-3 --bind 10.0.0.3 --actors bank",
)
_DATABASE = "postgresql://orbit@db/shop"
_PORT = re.compile(r"\b5005[1-9]\b|\b50060\b|(?<=--port )8000\b|(?<=localhost:)8000\b")
_TOKEN = re.compile(r"ORB\d-[\w<>]+-[\w<>]+")
#: A client may warn at any moment about a node that the reader has stopped.
_NODE_IS_AWAY = re.compile(r"WARNING orbit_lite\.(rpc: cannot connect|node\.client: ).*\n")
#: Short names of certificate authorities and stores, numbers, and the Python.
_VARIES = re.compile(r"\b[a-z2-7]{8}\b|\b[0-9a-f]{6}\b|\d[\d.,:]*|CPython|PyPy")
_CALL_TESTS = "[test() for name, test in list(globals().items()) if name.startswith('test_')]"


class Program:
    """A program that goes on while the reader does other things. typed: on a terminal, where the reader can type.

    watched: only its stdout is a terminal.
    """

    def __init__(self, command: str, *, typed: bool = False, watched: bool = False) -> None:
        self.output = ""
        self._end, write = os.openpty() if typed or watched else os.pipe()
        with Path("errors.log").open("ab") as errors:
            self.process = subprocess.Popen(
                ["sh", "-c", f"exec env {command}"],
                stdin=write if typed else subprocess.DEVNULL,
                stdout=write,
                stderr=write if typed else errors,
            )
        os.close(write)

    def read_until(self, pattern: str, *, end: str = "") -> bool:
        """Wait for an output that begins as the pattern says and ends with `end`. Returns whether it came."""
        while not (re.match(pattern, shape(self.output), re.DOTALL) and self.output.endswith(end)):
            ready, _, _ = select.select([self._end], [], [], PATIENCE)
            try:
                data = os.read(self._end, 65536) if ready else b""
            except OSError:  # how a terminal says that its program has ended
                data = b""
            if not data:
                return False
            self.output = _NODE_IS_AWAY.sub("", (self.output + data.decode(errors="replace")).replace("\r\n", "\n"))
        return True

    def type(self, text: str) -> None:
        os.write(self._end, text.encode())

    def stop(self, number: signal.Signals = signal.SIGINT) -> int:
        """Stop it, as Ctrl-C does, and return its exit status."""
        self.process.send_signal(number)
        return self.process.wait(timeout=PATIENCE)


class Reader:
    """Follows one page. folder: where its files are."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, reserve_port: Callable[[], int]) -> None:
        #: The folder that has the README.md and docs/ which the reader follows.
        self.root = ROOT
        self._folder = folder
        self._patch = patch
        self._ports: defaultdict[str, int] = defaultdict(reserve_port)
        self._running: dict[str, Program] = {}
        self._token = self._moment = ""
        self.database = _DATABASE
        self._etcd: LocalEtcd | None = None
        self._runner: asyncio.Runner | None = None
        self._has_only_the_wheel = False
        self._names: dict[str, Any] = {"__name__": "__main__"}
        patch.setenv("ORBIT_GRPC_PORT", self._real("50051"))
        self.ask("http://localhost:50051")

    def ask(self, url: str) -> None:
        """Let commands without --endpoint ask this node."""
        self._patch.setenv("ORBIT_ENDPOINT", self._real(url))

    def _real(self, text: str) -> str:
        """Return what a text of the page means on this machine."""
        text = re.sub(r"--seeds \d+", "--seeds 2", text)  # of `sim`
        if shutil.which("opentelemetry-instrument") is None:
            text = text.replace("opentelemetry-instrument ", "")  # starts the program behind it
        text = _PORT.sub(lambda match: str(self._ports[match[0]]), text)
        text = re.sub(r"\b10\.0\.0\.(\d+)\b", lambda match: f"127.0.0.{int(match[1]) + 1}", text)
        if self._etcd is not None:
            text = text.replace("localhost:2379", self._etcd.url.removeprefix("etcd://"))
        text = text.replace("/opt/orbit/bin/", "")
        text = re.sub(r"(?<![\w/])/(?=(var/lib/orbit|etc/orbit|opt/orbit|tls)\b)", f"{self._folder}/", text)
        if '--until "' in text:  # the moment at which a page first names one
            self._moment = self._moment or f"{datetime.now().astimezone():%Y-%m-%d %H:%M:%S.%f}"
            text = re.sub('--until "[^"]+"', f'--until "{self._moment}"', text)
        if "ORB1-<" in text:
            text = _TOKEN.sub(self._find_token(), text)
        return text.replace(_DATABASE, self.database)

    def _find_token(self) -> str:
        """Return the last token that was printed. A founder prints its first one soon after its start."""
        if not self._token:
            founder = next(program for command, program in self._running.items() if "--new-cluster" in command)
            assert founder.read_until(r".*TOKEN@"), founder.output
            self._note_token(founder.output)
        return self._token

    def _note_token(self, output: str) -> None:
        self._token = (_TOKEN.findall(output) or [self._token])[-1]

    # ------------------------------------------------------------ what happens between the blocks

    def begin_with_a_cluster(self) -> None:
        """Start three nodes with the bank of the demo, and ask the first one."""
        for command in CLUSTER:
            self.run("the cluster", command, None)
        self.ask("https://10.0.0.1:50051")
        (self._folder / "var/lib/orbit").mkdir(parents=True)
        (self._folder / "var/lib/orbit/node").symlink_to(self._folder / "node-1.orbit")
        self.run("the cluster", "orbit-lite invoke Account alice credit 1000", "1000")

    def start_etcd(self) -> None:
        """Start an etcd of one member, or skip the rest of the page."""
        program = find_etcd() or pytest.skip("etcd is not installed")
        self._etcd = asyncio.run(LocalEtcd(self._folder / "etcd", program=program, election_timeout=0.1).__aenter__())

    def begin_a_coroutine(self) -> None:
        """Run all further programs in one event loop, with the same names."""
        self._runner = asyncio.Runner()

    def use_the_network_wheel(self) -> None:
        """Run all further Python on the network wheel. The command `orbit-lite` keeps the full library."""
        wheel = subprocess.check_output([sys.executable, ROOT / "scripts/network_wheel.py", "wheel"], text=True)
        shutil.unpack_archive(wheel.strip(), "wheel", "zip")
        self._patch.setenv("PYTHONPATH", str(self._folder / "wheel"))
        self._has_only_the_wheel = True
        self.run("the wheel", "python -c 'from orbit_lite import OrbitNode'", "…needs the full install…")

    def copy_the_notes_project(self) -> None:
        """Take the project's schema and service, and generate its classes."""
        for name in ("notes.proto", "server.py"):
            shutil.copy(self.root / NOTES / name, self._folder)
        self.run("the notes project", "orbit-lite generate --unset none -o notes_proto notes.proto", None)

    def lose(self, name: str) -> None:
        """Kill a node (kill -9)."""
        command = next(command for command in self._running if f"--node-id {name}" in command)
        self._running.pop(command).stop(signal.SIGKILL)

    def lose_a_log(self) -> None:
        """Leave the folder of a stopped lone node, without its log."""
        command = "orbit-lite serve --actors bank --data-dir shop.orbit &"
        self.ask("http://localhost:50051")
        self.run("the lone node", command, None)
        self.run("the lone node", "orbit-lite invoke Account alice credit 1000", "1000")
        self._running.pop(command).stop()
        shutil.rmtree(self._folder / "shop.orbit/raft")

    def restart(self, name: str) -> None:
        """Start a node again that a command has stopped."""
        command = next(command for command in self._running if f"--node-id {name}" in command)
        self._running.pop(command).stop(signal.SIGTERM)
        self.run(name, command, None)

    # ------------------------------------------------------------ blocks

    def save(self, name: str, code: str) -> None:
        """Write a file."""
        path = Path(self._real(name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(self._real(code), encoding="utf-8")
        path.chmod(0o600)  # as tokens and keys need it
        module = name.removesuffix(".py")
        if name.endswith(".py") and module in sys.modules and not self._is_own(module):
            self._patch.delitem(sys.modules, module)  # another test's module would hide the file

    def _is_own(self, module: str) -> bool:
        """Return whether an imported module comes from the page's folder."""
        file = getattr(sys.modules[module], "__file__", None)
        return file is not None and Path(file).is_relative_to(self._folder)

    def execute(self, page: Path, line: int, code: str) -> None:
        """Run a program. It is in this process, but has its own `__main__`; tracebacks show lines of the page."""
        source = "\n" * line + self._real(code)
        if self._runner is not None:
            self._runner.run(self._continue(compile(source, str(page), "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)))
            return
        if self._has_only_the_wheel:
            command = [sys.executable, "-W", "error", "-c", source + _CALL_TESTS]
            print(subprocess.check_output(command, text=True), end="")
            return
        program: Any = types.ModuleType("__main__")
        program.__file__ = str(page.absolute())  # shards import a script by it
        self._patch.setitem(sys.modules, "__main__", program)
        exec(compile(source, str(page), "exec"), vars(program))  # noqa: S102  (our own text)
        for name, function in list(vars(program).items()):
            if name.startswith("test_"):
                function()

    async def _continue(self, code: types.CodeType) -> None:
        if inspect.iscoroutine(rest := eval(code, self._names)):  # noqa: S307  (our own text)
            await rest

    def run(self, place: str, command: str, shown: str | None, typed: str = "") -> None:
        """Run a command and compare what it prints with what is shown. typed: what the reader types into it."""
        place = f"{place}: {command}"
        if command in self._running and shown is not None and shown.endswith("^C"):
            assert self._running.pop(command).stop() == 0, place
            return
        if job := re.fullmatch(r"kill %(\d); wait %\1", command):  # a shell's numbers, if the newest jobs end first
            assert self._running.pop(list(self._running)[int(job[1]) - 1]).stop(signal.SIGTERM) == 0, place
            return
        if command == "cp -R /path/to/orbit-lite/docs/examples/notes/. .":
            for file in filter(Path.is_file, (self.root / NOTES).iterdir()):
                self.save(file.name, file.read_text(encoding="utf-8"))  # with free ports
            return
        real = self._real(command)
        words = shlex.split(real, comments=True)
        program = words[0].rpartition("$(")[2]  # also in token=$(kubectl …)
        if program in STAND_INS and (instead := STAND_INS[program](words)) != words:
            words, real = instead, shlex.join(instead)
        if typed and shown is not None:
            self._talk(place, real, shown, typed)
        elif "orbit-lite serve" in real or real.endswith("&") or (shown is not None and shown.endswith("^C")):
            self._start(place, command, real.rstrip("& "), shown)
        else:
            self._finish(place, real, words, shown)

    def _finish(self, place: str, real: str, words: Sequence[str], shown: str | None) -> None:
        """Run a command to its end. A question to a cluster is repeated for a while: it may need a moment."""
        until = time.monotonic() + (PATIENCE if words[0] == "orbit-lite" and words[1] != "invoke" else 0)
        while True:
            status, output = self._outcome(real, words)
            fits = status == 0 if shown is None else bool(re.fullmatch(pattern(shown), shape(output), re.DOTALL))
            if fits:
                break
            assert time.monotonic() < until, f"{place}\n{output}"
            time.sleep(PAUSE)
        self._note_token(output)

    def _outcome(self, real: str, words: Sequence[str]) -> tuple[int, str]:
        """Return the exit status and the output of a command."""
        if words[0] == "orbit-lite" and "$" not in real:
            return captured(lambda: main(words[1:]))
        if words[0] == "python" and len(words) == 2:
            code = Path(words[1]).read_text(encoding="utf-8")
            if "grpcio.install()" not in code:  # that would replace `grpc` for all later tests of this process
                return captured(lambda: self.execute(Path(words[1]), 0, code))
        done = subprocess.run(["sh", "-c", real], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return done.returncode, done.stdout

    def _start(self, place: str, command: str, real: str, shown: str | None) -> None:
        """Start what goes on, and wait for what is shown of it, or for its first line."""
        if real.startswith("uvicorn "):
            real += " 2>&1"
            shown = shown or "…Uvicorn running on"
        if self._has_only_the_wheel and "orbit-lite run " in real:
            real = f"env -u PYTHONPATH {real}"
        program = self._running[command] = Program(real, watched="--new-cluster" in real)  # it prints an invitation
        has_come = program.read_until("." if shown is None else pattern(shown.removesuffix("^C")))
        assert has_come, f"{place}\n{program.output}\n{Path('errors.log').read_text(encoding='utf-8')}"
        if url := re.search(r" serves at (\S+)", program.output):
            while captured(lambda: main(["health", "readiness", "-e", url[1]]))[0]:
                assert program.process.poll() is None, place
                time.sleep(PAUSE)
        if shown is not None and shown.endswith("^C"):
            self._running.pop(command).stop()

    def _talk(self, place: str, real: str, shown: str, typed: str) -> None:
        """Type into a program when it has printed what is shown before, and leave it by Ctrl-D."""
        program = self._running[place] = Program(real, typed=True)
        place_of_text = re.search(rf"^(.*: )?{re.escape(typed)}$", shown, re.MULTILINE)
        assert place_of_text is not None, f"{place}\n{typed!r} is not shown"
        before = shown[: place_of_text.end() - len(typed)]
        # A line break may arrive after its line. The echo of the typed text must not get between them.
        end = "\n" if before.endswith("\n") else ""
        assert program.read_until(pattern(before), end=end), f"{place}\n{program.output}"
        program.type(f"{typed}\n")
        assert program.read_until(pattern(shown)), f"{place}\n{program.output}"
        program.type("\x04")
        assert program.process.wait(timeout=PATIENCE) == 0, f"{place}\n{program.output}"
        del self._running[place]

    def leave(self) -> None:
        """Stop what still runs, and leave neither the page's modules nor Django's settings to the next page."""
        own_names = {path.stem for path in self._folder.iterdir()}
        for name in [name for name in sys.modules if name.partition(".")[0] in own_names]:
            if self._is_own(name):
                del sys.modules[name]
        if (conf := sys.modules.get("django.conf")) is not None:
            conf.settings._wrapped = conf.empty
        if self._runner is not None:
            self._runner.close()
        if self._etcd is not None:
            asyncio.run(self._etcd.close())
        for program in self._running.values():
            program.process.kill()
        for program in self._running.values():
            program.process.wait(timeout=PATIENCE)


def _pip(words: Sequence[str]) -> list[str]:
    """Check that the extras and groups exist which pip would install, and that orbit-lite comes from its folder."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    groups = [group for option, group in pairwise(words) if option == "--group"]
    assert set(groups) <= project["dependency-groups"].keys()
    for word in words[2:]:
        if word.startswith("$(python "):  # `nox -s wheel` builds and installs that wheel
            assert (ROOT / word.split()[1].removeprefix("orbit-lite/")).is_file()
        elif not word.startswith("-") and word not in groups:
            path, _, extras = word.rstrip("]").partition("[")
            is_ours = path == "." or path.endswith("/orbit-lite")
            assert is_ours or path.startswith("./") or Requirement(word).name != "orbit-lite", "it is on no index"
            assert (
                not is_ours
                or set(filter(None, extras.split(","))) <= project["project"]["optional-dependencies"].keys()
            )
    if "--target=googleapis" in words:  # the peers have brought that package
        installed = Path(pytest.importorskip("google.api.annotations_pb2").__file__).parents[2]
        return ["ln", "-s", str(installed), "googleapis"]
    if "--target=bundle" in words:
        return ["python", str(Path(__file__).with_name("bundle.py")), "bundle"]
    if "./dist/*.whl" in words:  # the page has built this wheel. Its folder is on `sys.path`, and `src` is not
        [wheel] = Path("dist").glob("*.whl")
        return ["python", "-m", "zipfile", "--extract", str(wheel), "."]
    folders = [word.removeprefix("--dest=") for word in words if word.startswith("--dest=")]
    return ["mkdir", "-p", *folders] if folders else ["true"]


def _npm(words: Sequence[str]) -> list[str]:
    """Install empty packages. tests/interop/web follows the same page with the real ones."""
    return ["mkdir", "-p", *(f"node_modules/{name}" for name in words[2:])]


def _grpcurl(words: Sequence[str]) -> list[str]:
    """Run grpcurl if it is installed, else make the same call."""
    if program := shutil.which("grpcurl"):
        return [program, *words[1:]]
    plaintext, option, request, target, method = words[1:]
    assert (plaintext, option) == ("-plaintext", "-d")
    return ["orbit-lite", "call", target, method, "-d", request]


def _demo(words: Sequence[str]) -> list[str]:
    """Run the demo with a few transfers: one that the account cannot pay, one that is none, and good ones."""
    Path("short.csv").write_text("from,to,amount\nAda,Bo,9999\nAda,Bo,x\n" + "Ada,Bo,1\n" * 60, encoding="utf-8")
    return ["orbit-lite", "demo", "--input", "short.csv", *words[1:]]


def _checks(words: Sequence[str]) -> list[str]:
    """Check that nox has the sessions or tags."""
    pytest.importorskip("nox")
    arguments = list(takewhile(lambda word: word not in ("--", "&&"), words[1:]))
    listed = subprocess.check_output([sys.executable, "-m", "nox", "--list", "--json", *arguments], cwd=ROOT)
    assert len(json.loads(listed)) >= sum(not word.startswith("-") for word in arguments), words
    return ["true"]


def _uv(words: Sequence[str]) -> list[str]:
    """Check that the project's files exist which `uv run` is given."""
    assert all((ROOT / word).exists() for word in words if word.startswith(("scripts/", "tests/")))
    return ["true"]


def _python(words: Sequence[str]) -> list[str]:
    """Run a reader's programs and tests. Of the project's own, check that they exist."""
    if words[1].startswith(("scripts/", "tests/")):
        assert (ROOT / words[1]).exists()
        return ["true"]
    if list(words[1:3]) == ["-m", "tests.simulators"]:  # only a checkout's root has them
        subprocess.run([sys.executable, *words[1:]], cwd=ROOT, check=True)
        return ["true"]
    if list(words[1:]) == ["-m", "build"]:
        pytest.importorskip("build")
        return [*words, "--no-isolation"]  # the tests have the back ends, and download nothing
    return [*words, "--without-pip"] if "venv" in words else list(words)  # pip takes long, and is not used


def _elsewhere(words: Sequence[str]) -> list[str]:
    """Check that the files exist; test_operations.py gives them to judges that know their formats."""
    files = [Path(word).name for word in words if word.endswith(("Dockerfile", ".service", ".yaml"))]
    assert all((ROOT / "docs/operations" / name).exists() for name in files)
    return ["true"]


STAND_INS: dict[str, Callable[[Sequence[str]], list[str]]] = {
    "pip": _pip,
    "npm": _npm,
    "npx": lambda words: ["true"],
    "grpcurl": _grpcurl,
    "./scripts/demo": _demo,
    "./scripts/test": _checks,
    "uvx": lambda words: _checks(words[1:]),
    "uv": _uv,
    "pytest": _python,
    "python": _python,
    **dict.fromkeys(("docker", "kubectl", "systemctl"), _elsewhere),
    "python3": _python,
}


def captured(program: Callable[[], int | None]) -> tuple[int, str]:
    """Run a program of ours within this process, which saves its start."""
    output = io.StringIO()
    with redirect_stdout(output), redirect_stderr(output):
        status = program()
    return status or 0, output.getvalue()


def shape(text: str) -> str:
    """Return the text without what differs from run to run."""
    text = re.sub(r"(?<=\ds) \(\d:\d\d:\d\d\)", "", text)  # pytest adds this after a minute
    lines = (" ".join(_VARIES.sub("0", line).split()) for line in text.strip().splitlines())
    return _TOKEN.sub("TOKEN", "\n".join(lines))


def pattern(shown: str) -> str:
    """Return what an output must match. … stands for anything, also for no line at all."""
    text = "\n".join(re.escape(line).replace("\\ ", " ") for line in shape(shown).splitlines())
    text = re.sub(r"^…\n", "(.*\n)?", text, flags=re.MULTILINE)
    return re.sub(r"\n…$", "(\n.*)?", text).replace("…", ".*")


@pytest.fixture
def reader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reserve_port: Callable[[], int]) -> Iterator[Reader]:
    for name in os.environ:
        if name.startswith("ORBIT_"):
            monkeypatch.delenv(name)
    for name, value in {"PYTHONUNBUFFERED": "1", "NO_COLOR": "1", "COLUMNS": "120"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    shutil.copy(ROOT / "orbit_lite/cli/demo/bank.py", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    defaults = NodeConfig.__init__.__kwdefaults__
    assert defaults is not None
    monkeypatch.setitem(defaults, "port", 0)  # for programs that name no port
    reader = Reader(tmp_path, monkeypatch, reserve_port)
    yield reader
    reader.leave()
