"""The CPU time from the start of a process to its first reply, beside grpcio with google.protobuf.

A client is blocking, and makes one call. With the large API, its request and its reply have 15 classes each. A server
reports its CPU when a second call arrives, so that the figure includes the first reply. `orbit-lite run` also serves
health checks and reflection, and its peer does not. Each process runs from bytecode, as if it were installed.
"""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.network import ladder
from benchmarks.network.first_reply import SCENARIO, first_reply
from benchmarks.processes import SideFailed, environment
from benchmarks.run import OURS, REFERENCE, Run, Step
from orbit_lite.rpc import Channel


@dataclass(frozen=True, slots=True)
class Api:
    """The size of a schema. Its request is a chain of `depth` classes, and its reply a chain of as many others."""

    messages: int
    depth: int
    further_fields: int


@dataclass(frozen=True, slots=True)
class Row:
    """A row, with the arguments of Python for our program and for its peer's."""

    text: str
    api: Api
    peer: str
    ours: str
    theirs: str
    is_server: bool = False


SMALL = Api(messages=2, depth=1, further_fields=0)
LARGE = Api(messages=700, depth=15, further_fields=4)
ROWS = (
    Row("a client of a small API", SMALL, "grpcio", "-m our_client", "-m their_client"),
    Row(f"a client of an API with {LARGE.messages} messages", LARGE, "grpcio", "-m our_client", "-m their_client"),
    Row("`Server`", SMALL, REFERENCE, "-m our_server", "-m their_server", is_server=True),
    Row(
        "`orbit-lite run`",
        SMALL,
        REFERENCE,
        "-m orbit_lite run our_service:Catalog --grpc-port 0",
        "-m their_server",
        is_server=True,
    ),
)

#: The types of further fields. `{earlier}` is another message, and `{enum}` an enum.
_TYPES = (
    *("string", "int32", "{enum}", "bool", "repeated string", "string", "{earlier}", "double", "optional int64"),
    *("google.protobuf.Timestamp", "map<string, string>", "bytes", "repeated {earlier}"),
)
_MESSAGES_FOR_AN_ENUM = 7

_CHAIN = """
def chain(module, first):
    message = getattr(module, f"Part{{first}}")(name="last")
    for number in range(first + 1, first + {depth}):
        message = getattr(module, f"Part{{number}}")(name="part", inner=message)
    return message

def last_name(message):
    for _ in range({depth} - 1):
        message = message.inner
    return message.name
"""
_PROGRAMS = {
    "our_client": """
import sys, time
from orbit_lite.rpc import BlockingChannel
from ours import catalog
with BlockingChannel(sys.argv[1]) as channel:
    assert last_name(catalog.CatalogBlockingStub(channel).ask(chain(catalog, 0))) == "last"
    print(time.process_time())
""",
    "their_client": """
import sys, time
import grpc, catalog_pb2, catalog_pb2_grpc
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    assert last_name(catalog_pb2_grpc.CatalogStub(channel).Ask(chain(catalog_pb2, 0))) == "last"
    print(time.process_time())
""",
    "our_service": """
import time
from ours import catalog
class Catalog(catalog.CatalogBase):
    async def ask(self, request):
        print("CPU", time.process_time(), flush=True)
        return chain(catalog, {depth})
""",
    "our_server": """
import asyncio
from orbit_lite.rpc import Server
from our_service import Catalog
async def main():
    async with Server([Catalog()]) as server:
        await server.start("127.0.0.1", 0)
        print(f"127.0.0.1:{{server.port}}", flush=True)
        await asyncio.Event().wait()
asyncio.run(main())
""",
    "their_server": """
import asyncio, time
import grpc, catalog_pb2, catalog_pb2_grpc
class Catalog(catalog_pb2_grpc.CatalogServicer):
    async def Ask(self, request, context):
        print("CPU", time.process_time(), flush=True)
        return chain(catalog_pb2, {depth})
async def main():
    server = grpc.aio.server()
    catalog_pb2_grpc.add_CatalogServicer_to_server(Catalog(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print(f"127.0.0.1:{{port}}", flush=True)
    await server.wait_for_termination()
asyncio.run(main())
""",
}


def starts(run: Run) -> Iterator[Step]:
    """Yield the whole scenario: the rows beside grpclib, and then those of this module."""
    yield from first_reply(run)
    if find_spec("grpc_tools") is None:
        run.results.note(SCENARIO, "grpcio", "not installed: grpc_tools")
        return
    folder = tempfile.TemporaryDirectory()
    run.closing.append(folder.cleanup)
    for row in ROWS:
        yield f"{SCENARIO}: {row.text}", partial(measure, run, row, Path(folder.name))


def schema_of(api: Api) -> str:
    lines = ['syntax = "proto3";', "package catalog;"]
    if api.further_fields:
        lines.append('import "google/protobuf/timestamp.proto";')
        for number in range(api.messages // _MESSAGES_FOR_AN_ENUM):
            members = " ".join(f"STATE{number}_IS{value} = {value};" for value in range(5))
            lines.append(f"enum State{number} {{ {members} }}")
    for number in range(api.messages):
        earlier = f"Part{max(number - 1, 0)}"
        fields = ["string name = 1;"]
        if number % api.depth:
            fields.append(f"{earlier} inner = 2;")
        for place in range(number % (2 * api.further_fields + 1)):
            kind = _TYPES[(number + place) % len(_TYPES)]
            kind = kind.format(earlier=earlier, enum=f"State{number // _MESSAGES_FOR_AN_ENUM}")
            fields.append(f"{kind} detail_{place} = {3 + place};")
        lines.append(f"message Part{number} {{ {' '.join(fields)} }}")
    lines.append(f"service Catalog {{ rpc Ask(Part{api.depth - 1}) returns (Part{2 * api.depth - 1}); }}")
    return "\n".join(lines)


def measure(run: Run, row: Row, root: Path) -> None:
    folder = root / str(row.api.messages)
    if not folder.exists():
        folder.mkdir()
        ladder.prepare(folder, "catalog.proto", schema_of(row.api))
        for name, program in _PROGRAMS.items():
            (folder / f"{name}.py").write_text((_CHAIN + program).format(depth=row.api.depth), encoding="utf-8")
    programs = [(OURS, row.ours), (row.peer, row.theirs)] * (1 + run.repeats * (1 if run.quick else 3))
    if row.is_server:
        found = [_seconds_of_server(folder, arguments) for _, arguments in programs]
    else:
        with _serving(folder, "-m our_server") as (address, _):
            found = [_seconds_of_client(folder, f"{arguments} {address}") for _, arguments in programs]
    for (name, _), seconds in list(zip(programs, found, strict=True))[2:]:  # the first two write the bytecode
        run.results.add(SCENARIO, row.text, name, {"cpu_ms": seconds * 1e3})


def _seconds_of_client(folder: Path, arguments: str) -> float:
    return float(subprocess.check_output([sys.executable, *arguments.split()], cwd=folder, env=_variables(folder)))


def _seconds_of_server(folder: Path, arguments: str) -> float:
    async def call_twice(address: str) -> None:
        async with Channel(address) as channel:
            for _ in range(2):
                await channel.unary_unary("/catalog.Catalog/Ask", b"", bytes)

    with _serving(folder, arguments) as (address, lines):
        asyncio.run(call_twice(address))
        _next_match(lines, r"CPU (\S+)")
        return float(_next_match(lines, r"CPU (\S+)"))


@contextmanager
def _serving(folder: Path, arguments: str) -> Iterator[tuple[str, Iterator[str]]]:
    """Run a server, and yield its address and the further lines that it prints."""
    command = [sys.executable, *arguments.split()]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, cwd=folder, env=_variables(folder), text=True, stdout=pipe, stderr=subprocess.STDOUT
    ) as server:
        try:
            lines = iter(server.stdout or ())
            yield _next_match(lines, r"(127\.0\.0\.1:\d+)"), lines
        finally:
            server.kill()


def _next_match(lines: Iterator[str], pattern: str) -> str:
    """Return the pattern's group in the next line that has it. Raises SideFailed if the server ends first."""
    seen = []
    for line in lines:
        if match := re.search(pattern, line):
            return match[1]
        seen.append(line)
    raise SideFailed(f"a server has ended:\n{''.join(seen)}")


def _variables(folder: Path) -> dict[str, str]:
    return environment({"PYTHONPYCACHEPREFIX": str(folder.parent / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""})
