"""The quick question whether a server serves."""

from __future__ import annotations

import socket
import threading
from typing import Any

import pytest

from orbit_lite.cli.node.quick import is_serving

pytestmark = pytest.mark.quick


def test_a_node_that_serves_is_recognised(node: dict[str, Any]) -> None:
    assert is_serving(node["url"], "")
    assert is_serving(node["url"].removeprefix("http://"), "readiness")


def test_anything_else_is_left_to_the_usual_way(node: dict[str, Any]) -> None:
    assert not is_serving(node["url"], "nobody.has.this.Service")
    assert not is_serving("http://127.0.0.1:1", "")
    assert not is_serving("http://127.0.0.1:99999", "")
    assert not is_serving("https://127.0.0.1:1", "")
    assert not is_serving("unix:/run/orbit.sock", "")


@pytest.mark.parametrize("answer", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x15\x03\x01\x00\x02\x02\x46"])
def test_a_server_that_speaks_something_else_does_no_harm(answer: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def reply() -> None:
            with server.accept()[0] as client:
                client.recv(65_536)
                client.sendall(answer)

        thread = threading.Thread(target=reply)
        thread.start()
        assert not is_serving(f"127.0.0.1:{server.getsockname()[1]}", "")
        thread.join()
