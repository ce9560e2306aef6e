"""The recipes of docs/grpc, changed as a reader would change them."""

import socket

import pytest

from orbit_lite.errors import IoError
from tests.docs.pages import _BLOCK, ROOT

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


def test_a_web_application_can_start_twice(run_recipe, reader, capsys):
    pytest.importorskip("fastapi")
    reader.run("the server", "orbit-lite run server:Notes &", None)
    start = "with TestClient(app) as browser:"
    run_recipe("calls.md", "Call from FastAPI", {start: f"{start} pass\n{start}"})
    assert "Buy tea 404" in capsys.readouterr().out


def test_a_renewed_token_keeps_repeated_metadata(run_recipe, capsys):
    changes = {
        "Server([Notes()])": "Server([Notes()], guard=lambda call: not print(list(call.metadata.items())))",
        "NoteId(id=number)": "NoteId(id=number), metadata=[('tag', 'a'), ('tag', 'b')]",
    }
    run_recipe("metadata.md", "Renew a token that expires", changes)
    assert "('tag', 'a'), ('tag', 'b'), ('authorization'" in capsys.readouterr().out


def test_a_subscriber_pauses_after_a_stream_that_ends_without_an_error(run_recipe, capsys):
    changes = {
        "while True:": "for _ in range(3):",
        "return  # the server": "# the server",
        "await asyncio.sleep(": "print('pause', ",
    }
    run_recipe("streams.md", "Reconnect and resume", changes)
    assert capsys.readouterr().out.count("pause") == 3


@pytest.mark.parametrize("code", ["UnknownError", "Internal"])
def test_a_subscriber_resumes_after_the_error_of_a_proxy(run_recipe, capsys, code):
    run_recipe("streams.md", "Reconnect and resume", {"Unavailable": code, "uniform(0.5, 1.5)": "uniform(0, 0)"})
    assert capsys.readouterr().out.endswith("resuming after 2\ngot 3\n")


def test_a_queue_loses_no_request_that_comes_after_the_end_of_a_stream(run_recipe, capsys):
    put = "await outbox.put(Note(text=text))"
    run_recipe(
        "streams.md", "Push requests from a queue", {put: f"{put}; await outbox.join(); await asyncio.sleep(0.05)"}
    )
    output = capsys.readouterr().out
    assert output.count("the server has ended the stream") == 3
    assert [line.split()[0] for line in output.splitlines() if " is note " in line] == [
        *("Run", "Rest", "Eat", "Read", "Walk", "Cook", "Sleep")
    ]
