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


def test_an_upload_that_fails_leaves_the_earlier_file(run_recipe, tmp_path):
    (tmp_path / "received.bin").write_bytes(b"earlier")
    # The handler has begun at the last chunk, since a sender cannot be so far ahead.
    changes = {"3_000_000": "50_000_000", "data=data": "data=data if file.tell() < 50_000_000 else 1 / 0"}
    with pytest.raises(ZeroDivisionError):
        run_recipe("streams.md", "Upload a file", changes)
    assert (tmp_path / "received.bin").read_bytes()[:20] == b"earlier"
