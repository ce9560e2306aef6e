"""The recipes of docs/grpc, changed as a reader would change them."""

import socket

import pytest

from orbit_lite.errors import IoError
from tests.docs.test_pages import _BLOCK, ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def run_recipe(reader):
    """Run the first program below a heading, with each key of `changes` replaced by its value."""
    pytest.importorskip("grpc_tools")
    reader.copy_the_notes_project()

    def run(name, heading, changes):
        page = ROOT / "docs/grpc" / name
        section = page.read_text(encoding="utf-8").partition(f"## {heading}\n")[2]
        code = _BLOCK.search(section)[3]
        for old, new in changes.items():
            assert old in code
            code = code.replace(old, new)
        reader.execute(page, 0, code)

    return run


def test_a_server_in_a_thread_tells_its_caller_that_the_port_is_taken(run_recipe):
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(IoError, match="cannot listen"):
        run_recipe("embed.md", "Serve in a thread", {'"127.0.0.1", 0': f"*{taken.getsockname()}"})
