"""The words that libraries search in the details of a failure are there, as in grpcio."""

import socket
import threading
from contextlib import suppress

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded

from tests.helpers.loopback import closed_port

pytestmark = pytest.mark.quick


def reset(code):
    return lambda http, stream, _: http.reset_stream(stream, code)


def reset_after_headers(http, stream, _):
    http.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
    http.reset_stream(stream, 2)


def not_found(http, stream, _):
    http.send_headers(stream, [(":status", "404")], end_stream=True)


def bad_gateway(http, stream, _):
    http.send_headers(stream, [(":status", "502"), ("content-type", "text/html")])
    http.send_data(stream, b"<html>", end_stream=True)


def hang_up(http, stream, peer):
    peer.shutdown(socket.SHUT_WR)


def serve(listener, answer, may_answer):
    http = H2Connection(H2Configuration(client_side=False))
    http.initiate_connection()
    with listener, listener.accept()[0] as peer, suppress(OSError):
        while data := peer.recv(65536):
            for event in http.receive_data(data):
                if isinstance(event, StreamEnded):
                    may_answer.wait()
                    answer(http, event.stream_id, peer)
            peer.sendall(http.data_to_send())


@pytest.mark.parametrize("shape", ["unary_unary", "unary_stream"])
@pytest.mark.parametrize(
    "implementations", ["ours-ours", pytest.param("theirs-theirs", marks=pytest.mark.server)], indirect=True
)
@pytest.mark.parametrize(
    ("answer", "code", "words"),
    [
        (reset(2), "INTERNAL", "Received RST_STREAM with error code 2"),
        (reset(11), "RESOURCE_EXHAUSTED", "Received RST_STREAM with error code 11"),
        (reset_after_headers, "INTERNAL", "Received RST_STREAM with error code 2"),
        (not_found, "UNIMPLEMENTED", "Received http2 header with status: 404"),
        (bad_gateway, "UNAVAILABLE", "Received http2 header with status: 502"),
        (hang_up, "UNAVAILABLE", "Socket closed"),
    ],
)
def test_what_a_proxy_does_to_a_call(sides, shape, answer, code, words):
    def call():
        # grpcio asks for a stream's headers only after it has sent the request, and ignores an earlier HTTP status.
        replies = method(b"")
        may_answer.set()
        list(replies)

    may_answer = threading.Event()
    if shape == "unary_unary":
        may_answer.set()
    listener = socket.create_server(("127.0.0.1", 0))
    method = sides.stub(shape, target=f"127.0.0.1:{listener.getsockname()[1]}")
    proxy = threading.Thread(target=serve, args=(listener, answer, may_answer), daemon=True)
    proxy.start()
    status, details = sides.failure(call)
    sides.channel.close()
    proxy.join()
    assert status == code
    assert words in details


def test_a_port_without_a_server(sides):
    with closed_port() as unused:
        _, details = sides.failure(sides.stub(target=f"127.0.0.1:{unused.getsockname()[1]}"), b"")
    assert details.startswith("failed to connect to all addresses; last error: ")


@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.parametrize(("direction", "verb"), [("send", "Sent"), ("receive", "Received")])
@pytest.mark.parametrize("shape", ["unary_unary", "stream_stream"])
def test_a_message_above_a_limit(sides, side, direction, verb, shape):
    limit = {f"max_{direction}_message_length": 10}
    options = [(f"grpc.{name}", size) for name, size in limit.items()] if side == "server" else []
    sides.serve(lambda request, _: request, shape, options=options)
    method = sides.stub(shape, **limit) if side == "client" else sides.stub(shape)
    request = bytes(20) if shape == "unary_unary" else iter([bytes(20)])
    _, details = sides.failure(lambda: list(method(request)))
    assert f"{verb} message larger than max (20 vs. 10)" in details


def test_options_of_other_names_are_ignored(sides, caplog):
    options = [("Authorization", "Bearer owner"), ("tls_level", 1)]
    port = sides.serve(lambda request, _: request, options=options)
    with sides.client.insecure_channel(f"127.0.0.1:{port}", options) as channel:
        assert channel.unary_unary("/test.Any/Do")(b"ok") == b"ok"
    assert not caplog.records
