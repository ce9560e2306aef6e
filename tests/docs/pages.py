"""Finds the blocks of a page, and lets a reader follow them. The head of test_pages.py says how to write them."""

from __future__ import annotations

import ast
import io
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stdout
from importlib.util import find_spec
from pathlib import Path
from shutil import which
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
#: Without hidden folders, which tools leave in the examples.
PAGES = [
    ROOT / "README.md",
    *sorted(page for page in (ROOT / "docs").rglob("*.md") if "/." not in page.relative_to(ROOT).as_posix()),
]
#: What is left out where a library is missing, as on PyPy.
NEEDS = {
    "orbit-lite generate": "grpc_tools",
    "shop_proto": "grpc_tools",
    "notes_proto": "grpc_tools",
    "visits_proto": "grpc_tools",
    "test_visits.py": "grpc_tools",
    "feed_proto": "grpc_tools",
    "users_proto": "grpc_tools",
    "polls_proto": "grpc_tools",
    "test_known.py": "grpc_tools",
    "public/": "grpc_tools",  # the folder of a browser's files, which a block with `generate` makes
    "myapp.proto": "grpc_tools",
    "hello.Greeter": "grpc_tools",
    "_greeter.py": "grpc_tools",
    "from celery": "celery",
    "from django": "django",
    "--actors members:setup": "django",
    "--actors member_node": "django",
    "from fastapi": "fastapi",
    "uvicorn webshop": "fastapi",
    "localhost:8000/rpc": "fastapi",
    "from flask": "flask",
    "from pydantic": "pydantic",
    "import sentry_sdk": "sentry_sdk",
    "from sqlalchemy": "sqlalchemy",
    "from ledger": "sqlalchemy",
    "pytest -q test_web.py": "fastapi",
    "python -m nested": "nest_asyncio",  # -m gives it a process of its own, since it patches asyncio for good
    "from opentelemetry": "opentelemetry",
    "opentelemetry-instrument": "opentelemetry",
    "from prometheus_client": "prometheus_client",
}
#: The compiled schema of a page that runs whole without grpc_tools, too. A system's protoc may be too old for it.
DESCRIPTOR_SETS = {"plugin.md": Path(__file__).with_name("volumes.binpb")}
_BLOCK = re.compile(r"^```(\w*) ?([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_OUTPUT = re.compile(r"\n\n```text output\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_ONE_COROUTINE = "the programs below are one coroutine"
_LOST_LOG = "a lone node has lost its log"
_FIRST_MEMBER = "the first Raft member is written"
_EVENT = re.compile(
    rf"^<!-- (a cluster runs|{_LOST_LOG}|PostgreSQL runs|etcd runs|\S+ is (?:lost|back|generated)"
    rf"|{_ONE_COROUTINE}|{_FIRST_MEMBER}) -->$",
    re.MULTILINE,
)


def follow(page: Path, reader: Any, request: pytest.FixtureRequest) -> None:
    if page.parent in (reader.root / "docs/network", reader.root / "docs/raft"):
        reader.use_the_network_wheel()
    if page.parent == reader.root / "docs/examples/notes" or page.name == "grpc-service.md":
        pytest.importorskip("grpc_tools")  # all its blocks need generated code
    text = page.read_text(encoding="utf-8")
    libraries = NEEDS
    if page.name in DESCRIPTOR_SETS and not find_spec("grpc_tools"):
        compiled = shlex.quote(str(DESCRIPTOR_SETS[page.name]))
        text = text.replace("orbit-lite generate ", f"orbit-lite generate --descriptor-set {compiled} ")
        libraries = {}
    for part in sorted((*_BLOCK.finditer(text), *_EVENT.finditer(text)), key=re.Match.start):
        if part.re is _EVENT:
            happen(reader, part[1], request)
            continue
        line = text.count("\n", 0, part.start()) + 1
        place = f"{page.relative_to(reader.root)}:{line}"
        language, name, code = part.groups()
        if any(mark in code and find_spec(library) is None for mark, library in libraries.items()):
            continue
        for library in re.findall(r"^(?:from|import) (django|grpc_health|httpx2|starlette)\b", code, re.MULTILINE):
            pytest.importorskip(library)  # the rest of the page builds on this block
        if language in ("sh", "console"):
            for command, shown in commands(code, with_output=language == "console"):
                reader.run(place, command, shown, name)
        elif name == "output":
            assert text[: part.start()].endswith("```\n\n"), f"{place}: put the output right below its program"
        elif name:
            reader.save(name, code)
        elif language == "python" and (output := _OUTPUT.match(text, part.end())):
            with redirect_stdout(io.StringIO()) as printed:
                reader.execute(page, line, code)
            expected = re.escape(output[1]).replace("…", ".*")
            assert re.fullmatch(expected, printed.getvalue()), f"{place} prints:\n{printed.getvalue()}"
        elif language == "python":
            reader.execute(page, line, code)
        elif language == "toml":
            reader.save("settings.toml", code)
            reader.run(place, "orbit-lite config --config settings.toml", None)
        elif language == "json":
            json.loads(code)
        elif language == "yaml":
            check(reader, place, code)
        elif language != "rust":
            assert language == "text", f"{place}: write behind the fence what the block is, see {Path(__file__).name}"
            assert not is_program(code), f"{place}: this can run, so it is no `text`"


def check(reader: Any, place: str, code: str) -> None:
    """Let Prometheus read its configuration, or do what an orchestrator would do."""
    if "scrape_configs" in code:
        reader.save("prometheus.yml", code)
        if which("promtool"):
            reader.run(place, "promtool check config prometheus.yml", None)
        return
    probes = re.findall(r"service: (\w+)", code)
    assert probes, f"{place}: nothing checks this"
    reader.run(place, "orbit-lite serve &", None)
    for service in probes:
        reader.run(place, f"orbit-lite health {service}", "SERVING")


def happen(reader: Any, event: str, request: pytest.FixtureRequest) -> None:
    """Let something happen between two blocks."""
    if event == "a cluster runs":
        reader.begin_with_a_cluster()
    elif event == "etcd runs":
        reader.start_etcd()
    elif event == "PostgreSQL runs":
        reader.database = request.getfixturevalue("database_url")
    elif event == _ONE_COROUTINE:
        reader.begin_a_coroutine()
    elif event == "hello_proto is generated":
        pytest.importorskip("grpc_tools")
        blocks = _BLOCK.findall((reader.root / "docs/grpc/first-service.md").read_text(encoding="utf-8"))
        reader.save("hello.proto", next(code for _, name, code in blocks if name == "hello.proto"))
        reader.run(event, "orbit-lite generate --unset none -o hello_proto hello.proto", None)
    elif event == _FIRST_MEMBER:
        happen(reader, "hello_proto is generated", request)
        for _, name, code in _BLOCK.findall((reader.root / "docs/raft/first-member.md").read_text(encoding="utf-8")):
            if name:
                reader.save(name, code)
        reader.run(event, "sh certify.sh", None)
    elif event == "notes_proto is generated":
        pytest.importorskip("grpc_tools")
        reader.copy_the_notes_project()
    elif event == _LOST_LOG:
        reader.lose_a_log()
    elif event.endswith(" is lost"):
        reader.lose(event.removesuffix(" is lost"))
    elif event.endswith(" is back"):
        reader.restart(event.removesuffix(" is back"))


def is_program(text: str) -> bool:
    """Return whether a text contains commands, or is Python."""
    if re.search(r"^(\$ |orbit-lite |pip |python |\./)", text, re.MULTILINE):
        return True
    try:
        return bool(ast.parse(text).body)
    except SyntaxError:
        return False


def commands(code: str, *, with_output: bool) -> Iterator[tuple[str, str | None]]:
    """The commands of a block, each with what it prints, or None where that is not shown."""
    code = re.sub(r" *\\\n *", " ", code)  # a command that goes on in the next line
    if not with_output:
        yield from ((command, None) for command in code.splitlines())
        return
    for part in re.split(r"^\$ ", code, flags=re.MULTILINE)[1:]:
        command, _, output = part.partition("\n")
        yield command, output.strip() or None
