"""`check_services` finds nothing in the services that the manual shows."""

import inspect
import re
import shlex

import pytest

from orbit_lite import GrpcRaftTransport, NodeId, RaftConsensus
from orbit_lite.cli.main import main
from orbit_lite.rpc import Channel, Server, ServerApp
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing import check_services
from tests.docs.pages import _BLOCK, NEEDS, PAGES, ROOT
from tests.helpers.loopback import listening

pytest.importorskip("grpc_tools")

# Many examples implement only one method of their service.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:check_services has not tested everything")]

SERVICE = re.compile(r"^class (\w+)\((?!Declarative)\w+Base\)", re.MULTILINE)
STARTS = re.compile(r"^( *)(asyncio\.run|app\.mount|start_http_server|MultiProcessCollector)\(.*", re.MULTILINE)
FRACTAL = ROOT / "docs/examples/fractal"


def programs_with_services():
    for page in PAGES:
        for language, file, code in _BLOCK.findall(page.read_text(encoding="utf-8")):
            service = SERVICE.search(code)
            if language == "python" and service and service[1] != "SlowNotes":  # that service hangs on purpose
                yield pytest.param(page, code, id=f"{page.stem}-{file or service[1]}")


def generate_imported_packages(reader, page, code):
    """Run the page's commands for the packages that a program imports."""
    text = page.read_text(encoding="utf-8")
    if "<!-- notes_proto is generated -->" in text:
        reader.copy_the_notes_project()
    if "details_proto" in code:
        reader.run(page.name, "pip install --target=googleapis googleapis-common-protos", None)
    if "<!-- hello_proto is generated -->" in text:
        text += (ROOT / "docs/grpc/first-service.md").read_text(encoding="utf-8")
    for language, file, content in _BLOCK.findall(text):
        if language == "proto":
            reader.save(file, content)
    for command, package in re.findall(r"^(?:\$ )?orbit-lite (generate .*-o (?:src/)?([\w/]+) .*)", text, re.MULTILINE):
        if package.replace("/", ".") in code:
            assert not main(shlex.split(command))


def load(code):
    """Return the names of a program, without starting its servers."""
    for mark, library in NEEDS.items():
        if mark in code:
            pytest.importorskip(library)
    names = {"__name__": "page"}
    exec(STARTS.sub(r"\1pass", code), names)  # noqa: S102
    return names


@pytest.fixture
async def upstream():
    """A server without methods, for the services that call another service."""
    async with listening(Server([])) as server:
        yield server


@pytest.mark.parametrize(("page", "code"), list(programs_with_services()))
async def test_a_service_of_a_page_has_no_finding(reader, monkeypatch, upstream, request, *, page, code):
    monkeypatch.setenv("TOKEN", "sesame")
    monkeypatch.setenv("DATABASE_URL", "sqlite:///visits.db")
    if "psycopg" in code:
        postgres = request.getfixturevalue("postgres")
        postgres.sql("CREATE TABLE IF NOT EXISTS visits ()")
        monkeypatch.setenv("DATABASE_URL", postgres.url)
    for name, value in {"NAME": "alone", "NODE_PORT": "0", "NEW_CLUSTER": "1"}.items():
        monkeypatch.setenv(name, value)
    generate_imported_packages(reader, page, code)
    monkeypatch.syspath_prepend("src")  # as if a page's package were installed
    names = load(code.replace("50052", str(upstream.port)))
    app = names.get("app")
    # The clock's endless stream uses up its timeout.
    options = {"metadata": {"authorization": "Bearer sesame"}, "timeout": 2 if "Clock" in names else 60}
    if inspect.isasyncgenfunction(app):
        async for opened in app():
            await check_services(opened if isinstance(opened, ServerApp | list) else [opened], **options)
    elif "RaftConsensus" in names:
        me = NodeId("alone")
        consensus = RaftConsensus(me, [me], store=MemoryLogStore(), machines={"visits": names["Visits"]()})
        async with GrpcRaftTransport(me, {}) as transport, consensus:
            await consensus.start(transport)
            await check_services([names["Greeter"](consensus)], **options)
    elif page.name == "errors.md" and "Gateway" in names:
        async with Channel("127.0.0.1", upstream.port) as archive:
            await check_services([names["Gateway"](names["NotesStub"](archive))], **options)
    else:
        await check_services(app if isinstance(app, ServerApp) else [names[SERVICE.search(code)[1]]()], **options)


@pytest.mark.usefixtures("reader")
async def test_the_service_of_the_fractal_has_no_finding():
    assert not main(["generate", "-I", str(FRACTAL), "-o", "fractal_proto", "fractal.proto"])
    names = load((FRACTAL / "server.py").read_text(encoding="utf-8"))
    names.update(WIDTH=4, HEIGHT=8)  # a whole picture takes seconds
    await check_services([names["Fractal"]()], timeout=60)
