"""A server that is also an ASGI application: decides which HTTP requests are calls, and starts them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple, cast

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.cancel_scopes import shielded_from_anyio
from orbit_lite.errors import ConfigurationError, Status, quote
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.context import Peer
from orbit_lite.rpc.link.budget import Backlog, Holder
from orbit_lite.rpc.link.carrier import Carrier
from orbit_lite.rpc.link.settings import ConnectionSettings
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.link.unpacking import Unpacker
from orbit_lite.rpc.method import is_of_node
from orbit_lite.rpc.server.app import ServerApp
from orbit_lite.rpc.server.gate import log_refusal
from orbit_lite.rpc.server.routes import Route, Servable
from orbit_lite.rpc.server.serving import Server
from orbit_lite.rpc.server.web.flow import ServerFlow
from orbit_lite.rpc.server.web.responses import Receive, Send, answer, checked_origins, start_event
from orbit_lite.rpc.wire.errors import EXECUTED_METADATA, StatusReply
from orbit_lite.rpc.wire.headers import CONTENT_TYPE, HttpRefusal, trailer_headers
from orbit_lite.rpc.wire.json import as_json
from orbit_lite.rpc.wire.metadata import Headers
from orbit_lite.rpc.wire.status import status_of_http
from orbit_lite.rpc.wire.web_forms import Connect, ConnectUnary, Form, GrpcWeb, forms_of

_NOT_EXECUTED = ((EXECUTED_METADATA, "no"),)
_NO_DUPLEX = StatusReply(
    Status.UNIMPLEMENTED, "a method that streams in both directions needs gRPC over HTTP/2", (), _NOT_EXECUTED
)
#: Most requests whose parsed headers a server remembers, and the most bytes of such headers.
_KNOWN_REQUESTS = 256
_KNOWN_BYTES = 4096


class WebPeer(Peer):
    """Never local: behind a proxy on this machine everybody would be, and so would any page in a local browser."""

    __slots__ = ()

    @property
    def is_local(self) -> bool:
        return False


class _WebBacklog(Backlog):
    __slots__ = ()

    def begin_request(self, stream: Holder, size: int) -> None:
        """Excuse no large request from the budget, since `max_unfinished` cannot hold the others back."""


class _Request(NamedTuple):
    """What the path and the headers of a call say."""

    block: HeaderBlock
    form: type[Form]
    content_type: str
    headers: dict[str, str]
    is_json: bool


class AsgiServer(Server):
    """A `Server` that is also an ASGI application, and serves gRPC-Web and Connect there. That needs no `start`.

    Raises ConfigurationError for a malformed origin, and for the services of a node.

    Args:
        handlers: the services to serve, or a `ServerApp`.
        origins: the other origins whose pages may call, with their cookies, such as `https://shop.example.com`.
        options: the other arguments of `Server`.
    """

    def __init__(
        self, handlers: Iterable[Servable] | ServerApp, *, origins: Iterable[str] = (), **options: Any
    ) -> None:
        super().__init__(handlers, **options)
        #: Without the services that a `RaftApp` adds for its members and operators, which only `start` serves.
        self._web_routes = {path: route for path, route in self._routes.items() if not is_of_node(path)}
        for path in self._routes:
            if is_of_node(path) and not (isinstance(handlers, ServerApp) and handlers._is_exempt(path)):
                raise ConfigurationError(f"{path} belongs to a node, whose services need a Server and HTTP/2")
        self._origins = checked_origins(origins)
        codec = options.get("codec")
        self._json_forms = forms_of("json") if codec is None else {}
        self._forms = self._json_forms | forms_of("proto" if codec is None else codec.__content_subtype__)
        self._json_routes: dict[str, Route] = {}
        self._known: dict[object, _Request] = {}
        # Each flow applies `stall_timeout` itself, since its response may outlast its stream.
        self._settings = ConnectionSettings(
            client=False, stall_timeout=None, receive_timeout=self.config.receive_timeout
        )
        self._loop: asyncio.AbstractEventLoop | None = None
        self._unpacker: Unpacker

    async def __call__(self, scope: Mapping[str, Any], receive: Receive, send: Send) -> None:
        """Serve one HTTP request, or the application's lifespan."""
        if scope["type"] == "lifespan":
            return await self._live(receive, send)
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        try:
            request = self._request_of(scope)
            if asyncio.get_running_loop() is not self._loop:
                self._enter_loop()
        except HttpRefusal as refusal:
            return await answer(receive, send, *self._response_to(scope, refusal))
        form = request.form(request.content_type, request.headers, self.config.max_message_size)
        flow = ServerFlow(scope, form, self._origin_of(request.headers), is_json=request.is_json)
        peer = WebPeer(*scope.get("client") or ())
        backlog = _WebBacklog(self._gate.load)
        backlog.owner = peer.host
        stream = Carrier(flow, self._settings, backlog, peer, self._unpacker).open()
        stream.head = request.block
        try:
            return await flow.serve(stream, self._accept_from_web, receive, send, self.config.stall_timeout)
        finally:  # next, the host application frees what it has opened for the request
            handler = flow.handler
            flow.handler = None  # breaks a cycle
            if handler is not None and not handler.done() and stream.loop.is_running():
                with shielded_from_anyio():
                    await asyncio.wait([handler], timeout=self.config.cancel_grace)

    async def __aenter__(self) -> AsgiServer:
        return self

    async def _live(self, receive: Receive, send: Send) -> None:
        """Let handlers clean up when the ASGI server stops. The application can be started again, as tests do."""
        await receive()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        if not self.addresses:  # else the code that has called `start` stops the server
            await self._calls.end_all()
        await send({"type": "lifespan.shutdown.complete"})

    def _enter_loop(self) -> None:
        """Move the timers to the running loop. Test clients make a loop for each request."""
        loop = asyncio.get_running_loop()
        if any(task.get_loop() is not loop and not task.get_loop().is_closed() for task in self._calls.tasks):
            advice = "make one for each loop, or in a test share a loop by `with TestClient(app) as client`"
            raise HttpRefusal(503, f"this AsgiServer has calls on another event loop; {advice}")
        if self._loop is not None:
            self._calls.leave_loop()
            self.queue.close()
        self._loop = loop
        self._unpacker = Unpacker(loop)

    # ---------------------------------------------------------------- requests

    def _request_of(self, scope: Mapping[str, Any]) -> _Request:
        """Return the parsed request, from the cache if possible. Raises HttpRefusal if it is no call."""
        if scope["method"] != "POST":
            raise HttpRefusal(405, "calls are POST requests")
        key = scope["path"], scope.get("raw_path"), scope.get("root_path"), *map(tuple, scope["headers"])
        request = self._known.get(key)
        if request is None:
            fields = _decoded(key[3:])
            size = len(scope["path"]) + sum([len(name) + len(value) + 32 for name, value in fields])  # as in HTTP/2
            request = self._parse(scope, fields, size)
            if len(self._known) >= _KNOWN_REQUESTS:
                self._known.clear()
            if FAST and size <= _KNOWN_BYTES:
                self._known[key] = request
        return request

    def _parse(self, scope: Mapping[str, Any], fields: Headers, size: int) -> _Request:
        headers = dict(fields)
        content_type = _content_type(headers)
        form = self._forms.get(content_type)
        if form is None:
            raise HttpRefusal(415, f"the content-type must be one of {', '.join(self._forms)}")
        is_cross_origin = "origin" in headers and headers.get("sec-fetch-site") != "same-origin"
        if form is GrpcWeb and is_cross_origin and self._origin_of(headers) is None:
            form = Form  # puts each status in the body, since CORS middleware may hide our headers from the page
        path = _method_path(scope)
        route = self._web_routes.get(path)
        if issubclass(form, Connect):
            if route is None:
                raise HttpRefusal(404, f"unknown method {quote(path)}")
            if route.method.is_unary != (form is ConnectUnary) and not _is_duplex(route):
                codec = content_type.removeprefix("application/").removeprefix("connect+")
                needed = codec if route.method.is_unary else f"connect+{codec}"
                raise HttpRefusal(415, f"this method needs the content-type application/{needed}")
        is_json = content_type in self._json_forms
        if is_json and route is not None and path not in self._json_routes:
            self._json_routes[path] = self._in_json(route)
        native_type = CONTENT_TYPE if self._extensions is None else self._extensions.content_type
        http2 = self._connections.http2
        block = HeaderBlock(
            (
                (":method", "POST"),
                (":path", path),
                ("content-type", native_type),
                *form.request_fields(fields, headers),
            ),
            is_oversized=size > http2.max_header_list_size or len(fields) > http2.max_header_fields,
        )
        return _Request(block, form, content_type, headers, is_json)

    def _in_json(self, route: Route) -> Route:
        method = route.method
        request: Any = as_json(method.request_type, self.config.max_message_size)
        reply: Any = as_json(method.reply_type, self.config.max_message_size)
        if request is None or reply is None:
            raise HttpRefusal(415, "this method has no JSON: its classes are not of betterproto or google.protobuf")
        served = self._calls.prepare(replace(method, request_type=request, reply_type=reply))
        served.method = method  # guards and interceptors see the real classes
        return replace(route, served=served)

    def _accept_from_web(self, stream: Stream) -> None:
        """Refuse a new request of gRPC-Web or Connect, or start its handler."""
        head = self._gate.admit(stream, self._web_routes)
        if head is None:
            return
        flow = cast(ServerFlow, stream.h2)
        route = self._web_routes[head.path]
        if _is_duplex(route):
            self._gate.refuse(stream, _NO_DUPLEX, head.path)
        else:
            flow.handler = self._calls.start(stream, head, self._json_routes[head.path] if flow.is_json else route)

    def _origin_of(self, headers: dict[str, str]) -> str | None:
        origin = headers.get("origin")
        return origin if origin in self._origins else None

    def _response_to(self, scope: Mapping[str, Any], refusal: HttpRefusal) -> tuple[dict[str, Any], bytes]:
        """Return the first event and the body of the response to a request that is no call."""
        headers = dict(_decoded(scope["headers"]))
        origin = self._origin_of(headers)
        fields: Headers
        if scope["method"] == "OPTIONS" and origin is not None:  # a preflight
            fields = (
                ("access-control-allow-methods", "POST"),
                ("access-control-allow-headers", headers.get("access-control-request-headers", "")),
                ("access-control-max-age", "7200"),
                ("vary", "origin, access-control-request-headers"),
            )
            return start_event(200, fields, origin, 0), b""
        text = str(refusal)
        peer = WebPeer(*scope.get("client") or ())
        log_refusal((*headers.items(), (":path", scope["path"])), peer, status_of_http(refusal.status), text)
        fields = ("content-type", "text/plain; charset=utf-8"), ("x-content-type-options", "nosniff"), ("allow", "POST")
        content_type = _content_type(headers)
        if content_type.partition("+")[0] == CONTENT_TYPE:
            text = "this address serves gRPC-Web, not gRPC over HTTP/2; begin it with grpc-web+http(s)://"
        if content_type.startswith(CONTENT_TYPE):  # such a client does not show the body
            fields += trailer_headers(StatusReply(status_of_http(refusal.status), text, (), _NOT_EXECUTED))
        body = f"{text}\n".encode(errors="replace")
        return start_event(refusal.status, fields, origin, len(body)), body


def _is_duplex(route: Route) -> bool:
    return route.method.client_streaming and route.method.server_streaming


def _decoded(headers: Iterable[Any]) -> Headers:
    return tuple([(name.decode("latin-1").lower(), value.decode("latin-1")) for name, value in headers])


def _content_type(headers: dict[str, str]) -> str:
    return headers.get("content-type", "").partition(";")[0].strip().lower()


def _method_path(scope: Mapping[str, Any]) -> str:
    """Return the `/package.Service/Method` that a request names. Raises HttpRefusal.

    A method has one spelling, so that nobody bypasses a proxy's rule for its path.
    """
    whole: str = scope["path"]
    spelled = (scope.get("raw_path") or b"").partition(b"?")[0]
    if whole.endswith("/") and b"//" not in spelled and b"%" not in spelled:
        # Litestar appends a slash that the client has not sent, and a mount at its root also removes the first slash.
        trimmed = "/" + whole.strip("/")
        if spelled.decode("latin-1").endswith(trimmed):
            whole = trimmed
    path = "/" + "/".join(whole.split("/")[-2:])
    root = scope.get("root_path", "").rstrip("/")
    is_escaped = b"%" in spelled and b"%" in b"".join(spelled.split(b"/")[-2:])
    if is_escaped or whole not in (path, root + path):  # servers differ in whether `path` includes the root
        raise HttpRefusal(404, f"no method at {quote(whole)}; the paths here are {root}/package.Service/Method")
    return path
