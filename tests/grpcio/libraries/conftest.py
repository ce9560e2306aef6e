"""Libraries that were written for grpcio, unchanged, against servers on loopback.

`import grpc` gives whatever is installed: the stand-in, or grpcio as the oracle. Each folder is an environment of
`nox -s libraries`, and each file runs in a process of its own, since libraries patch `grpc` and the standard library.
No file's name begins with `test_`, so other sessions do not collect them.
"""

import ipaddress
import json
import os
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import RequestReceived, StreamEnded

from tests.grpcio.libraries.messages import serialize

#: These switch off telemetry, checks for updates, and look-ups of a cloud's metadata host.
QUIET = {
    "DAGSTER_DISABLE_TELEMETRY": "1",
    "DD_CRASHTRACKING_ENABLED": "0",
    "DD_INSTRUMENTATION_TELEMETRY_ENABLED": "0",
    "DD_REMOTE_CONFIGURATION_ENABLED": "0",
    "FLWR_DISABLE_UPDATE_CHECK": "1",
    "FLWR_TELEMETRY_ENABLED": "0",
    "NO_GCE_CHECK": "true",
    "SPANNER_DISABLE_BUILTIN_METRICS": "true",
}
#: The hosts outside this machine that Python was asked to reach.
strangers = []


def is_local(host):
    try:
        return host in (None, "", "localhost", socket.gethostname()) or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def refuse_strangers(event, arguments):
    if event == "socket.getaddrinfo":
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    else:
        return
    if not is_local(host.decode() if isinstance(host, bytes) else host):
        strangers.append(host)
        raise OSError(f"{host} is not on loopback")


@pytest.fixture(autouse=True)
def _stay_on_loopback():
    yield
    assert not strangers


# Runs of the whole suite load this file, too. Only the sessions of the libraries set this variable.
if os.environ.get("ORBIT_GRPC"):
    os.environ.update(QUIET)
    sys.addaudithook(refuse_strangers)


@pytest.fixture(autouse=True)
def _check_implementation():
    import grpc

    assert grpc.__name__ == os.environ["ORBIT_GRPC"]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def serve(stack):
    """Return a function that adds a servicer to a new server, and returns the target."""
    import grpc

    def serve(add, servicer, credentials=None, **options):
        server = grpc.server(stack.enter_context(ThreadPoolExecutor(8)), **options)
        add(servicer, server)
        port = server.add_secure_port("localhost:0", credentials or grpc.insecure_server_credentials())
        server.start()
        stack.callback(server.stop, None)
        return f"localhost:{port}"

    return serve


@pytest.fixture
def mock(serve):
    """Return a function that starts a server, and returns the target.

    Its arguments `unary`, `stream` and `two_way` map the names of methods, whatever their service is, to handlers.
    A handler gets bytes and returns messages. A constant stands for a handler that returns it.
    """
    import grpc

    def handler_of(make, answer):
        def constant(request, context):
            return iter(answer) if isinstance(answer, list) else answer

        return make(answer if callable(answer) else constant, response_serializer=serialize)

    def mock(*, unary=(), stream=(), two_way=(), **options):
        handlers = {}
        for shape, answers in ("unary_unary", unary), ("unary_stream", stream), ("stream_stream", two_way):
            make = getattr(grpc, f"{shape}_rpc_method_handler")
            handlers |= {name: handler_of(make, answer) for name, answer in dict(answers).items()}

        class ByName(grpc.GenericRpcHandler):
            def service(self, details):
                return handlers.get(details.method.rpartition("/")[2])

        return serve(lambda service, server: server.add_generic_rpc_handlers([service]), ByName(), **options)

    return mock


@pytest.fixture
def tls(authority, monkeypatch):
    """The credentials of a server at localhost that clients trust by default."""
    import grpc

    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(authority.roots))
    issued = authority.issue()
    return grpc.ssl_server_credentials([(issued.key.read_bytes(), issued.certificate.read_bytes())])


class Echo:
    """The service /test.Echo, whose methods are named after their shapes. It refuses the text "no" with NOT_FOUND."""

    def __init__(self):
        import grpc
        from google.protobuf.wrappers_pb2 import StringValue

        self.grpc = grpc
        self.message = StringValue

    def service(self, **behaviors):
        converters = self.message.FromString, self.message.SerializeToString
        handlers = {
            shape: getattr(self.grpc, f"{shape}_rpc_method_handler")(behavior, *converters)
            for shape, behavior in behaviors.items()
        }
        return self.grpc.method_handlers_generic_handler("test.Echo", handlers)

    def add(self, _, server):
        def unary(request, context):
            if request.value == "no":
                context.abort(self.grpc.StatusCode.NOT_FOUND, "no such text")
            return request

        def stream(request, context):
            yield unary(request, context)

        server.add_generic_rpc_handlers([self.service(unary_unary=unary, unary_stream=stream)])

    async def start(self, server):
        """Start a server of `aio`, and return its target."""

        async def unary(request, context):
            if request.value == "no":
                await context.abort(self.grpc.StatusCode.NOT_FOUND, "no such text")
            return request

        async def stream(request, context):
            yield await unary(request, context)

        server.add_generic_rpc_handlers([self.service(unary_unary=unary, unary_stream=stream)])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        return f"127.0.0.1:{port}"

    def call(self, channel, shape, text):
        converters = {
            "request_serializer": self.message.SerializeToString,
            "response_deserializer": self.message.FromString,
        }
        return getattr(channel, shape)(f"/test.Echo/{shape}", **converters)(self.message(value=text))

    def use(self, channel):
        """Make a call, a stream, and a call that fails."""
        assert self.call(channel, "unary_unary", "a").value == "a"
        assert [reply.value for reply in self.call(channel, "unary_stream", "b")] == ["b"]
        with pytest.raises(self.grpc.RpcError, match="NOT_FOUND"):
            self.call(channel, "unary_unary", "no")

    async def use_aio(self, channel):
        assert (await self.call(channel, "unary_unary", "a")).value == "a"
        assert [reply.value async for reply in self.call(channel, "unary_stream", "b")] == ["b"]
        with pytest.raises(self.grpc.RpcError, match="NOT_FOUND"):
            await self.call(channel, "unary_unary", "no")


@pytest.fixture
def echo():
    return Echo()


class Proxy:
    """A server that fails as proxies do. It answers a method that it does not know with the HTTP status 404.

    replies: for the name of each method, the message of each call. The last one is repeated.
    A call that gets an earlier message is reset with INTERNAL_ERROR, once the test has set `has_reply`.
    """

    def __init__(self, listener, replies):
        self.target = f"127.0.0.1:{listener.getsockname()[1]}"
        self.has_reply = threading.Event()
        self._replies = replies
        threading.Thread(target=self._accept, args=[listener], daemon=True).start()

    def _accept(self, listener):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[listener.accept()[0]], daemon=True).start()

    def _serve(self, peer):
        http = H2Connection(H2Configuration(client_side=False, header_encoding="ascii"))
        http.initiate_connection()
        names = {}
        with peer, suppress(OSError):
            while data := peer.recv(65536):
                for event in http.receive_data(data):
                    if isinstance(event, RequestReceived):
                        names[event.stream_id] = dict(event.headers)[":path"].rpartition("/")[2]
                    elif isinstance(event, StreamEnded):
                        self._answer(peer, http, event.stream_id, self._replies.get(names[event.stream_id]))
                peer.sendall(http.data_to_send())

    def _answer(self, peer, http, stream, replies):
        if replies is None:
            http.send_headers(stream, [(":status", "404")], end_stream=True)
            return
        data = serialize(replies[0])
        http.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        http.send_data(stream, len(data).to_bytes(5, "big") + data)
        if len(replies) == 1:
            http.send_headers(stream, [("grpc-status", "0")], end_stream=True)
            return
        del replies[0]
        peer.sendall(http.data_to_send())
        self.has_reply.wait()
        http.reset_stream(stream, ErrorCodes.INTERNAL_ERROR)


@pytest.fixture
def proxy(stack):
    return lambda **replies: Proxy(stack.enter_context(socket.create_server(("127.0.0.1", 0))), replies)


@pytest.fixture
def web(stack):
    """Return a function that starts an HTTP server with JSON for some paths, and returns its port."""

    def web(pages):
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                body = json.dumps(pages.get(self.path)).encode()
                self.send_response(200 if self.path in pages else 404)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        return server.server_port

    return web
