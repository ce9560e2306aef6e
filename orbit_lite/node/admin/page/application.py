"""The ASGI application of the admin port: the page, its event stream, probes, metrics and the version.

Only POST /actions and /actors change anything, or show states. They need an operator's token, and a caller on loopback,
since the port has no TLS. POST /runs also needs a caller on loopback, and a token if the node has certificates. It
shows inputs, results and tracebacks only to a caller with a token. On a node with certificates, /events shows keys
and the texts of errors only to a caller on loopback with a token.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
from collections.abc import Awaitable, Callable, Mapping, MutableMapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from importlib import resources
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, Self, TypeAlias
from urllib.parse import parse_qsl

from orbit_lite._base.background import create_task
from orbit_lite.errors import AuthenticationError, OrbitError, ParseError, quote
from orbit_lite.node.admin.page.callers import is_from_elsewhere, is_our_name
from orbit_lite.telemetry import expose

if TYPE_CHECKING:
    from orbit_lite.node.admin.visibility import Visibility

Receive: TypeAlias = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send: TypeAlias = Callable[[MutableMapping[str, Any]], Awaitable[None]]

_TEXT = "text/plain; charset=utf-8"
_FOR_ALL = ("/", "/livez", "/readyz", "/healthz", "/metrics", "/version", "/events")
_FOR_OPERATORS = ("/actions", "/actors", "/runs")
#: Bytes of a request's body, and the seconds in which it must arrive.
_LARGEST_BODY, _PATIENCE = 1 << 20, 10.0
#: The most event streams that may be open at once.
_MOST_WATCHERS = 50
_COMMON = {
    "cache-control": "no-store",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}
_SCRIPTS = (
    *("charts.js", "view.js", "clicks.js", "actions.js", "commands.js", "repairs.js"),
    *("actors.js", "runs.js", "timeline.js", "run.js"),
    *("live.js", "routes.js"),  # these begin to ask the node, so they come last
)


@dataclass(frozen=True, slots=True)
class _Answer:
    status: int
    body: bytes
    kind: str = _TEXT
    headers: Mapping[str, str] = field(default_factory=dict)


class Application:
    """The ASGI application that serves one node's admin port."""

    def __init__(self, subject: Visibility) -> None:
        self._subject = subject
        self._document = Document.load()
        self._places = _MOST_WATCHERS

    async def __call__(self, scope: Mapping[str, Any], receive: Receive, send: Send) -> None:
        """Answer one request."""
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
        refusal = self._refusal(scope, headers)
        if refusal is not None:
            await _send(send, refusal)
        elif scope["path"] in _FOR_OPERATORS:
            await _send(send, await self._act(scope, headers, receive))
        elif scope["path"] == "/events":
            await self._stream(scope["method"], _token(headers) if _is_local(scope) else "", receive, send)
        else:
            await _send(send, self._get(scope["path"], headers, is_verbose=b"verbose" in scope["query_string"]))

    def _refusal(self, scope: Mapping[str, Any], headers: Mapping[str, str]) -> _Answer | None:
        host = headers.get("host")  # browsers always send it, and simple load balancers do not
        if host is not None and not is_our_name(host, self._subject.names):
            return _Answer(421, f"{quote(host)} is no name of this node: add it to http_hosts\n".encode())
        if scope["path"] not in (*_FOR_ALL, *_FOR_OPERATORS):
            return _Answer(404, f"There are {' '.join(_FOR_ALL)}\n".encode())
        methods = ("POST",) if scope["path"] in _FOR_OPERATORS else ("GET", "HEAD")
        if scope["method"] not in methods:
            return _Answer(405, f"Use {methods[0]}.\n".encode(), headers={"allow": ", ".join(methods)})
        if is_from_elsewhere(headers.get("sec-fetch-site", ""), headers.get("sec-fetch-dest", "")):
            return _Answer(403, b"Another site's page may not ask this.\n")
        return None

    # ------------------------------------------------------------ answers

    def _get(self, path: str, headers: Mapping[str, str], *, is_verbose: bool) -> _Answer:
        subject = self._subject
        if path == "/":
            policy = {"content-security-policy": self._document.policy}
            return _Answer(200, self._document.html, "text/html; charset=utf-8", policy)
        if path == "/metrics":
            kind, text = expose(subject.samples(), headers.get("accept", ""))
            return _Answer(200, text.encode(), kind)
        if path == "/version":
            return _Answer(200, json.dumps(subject.about()).encode() + b"\n", "application/json")
        health = subject.readiness()
        if path == "/livez":
            return _health([] if health.is_live else health.problems, "live", (), is_verbose=is_verbose)
        return _health(health.problems, "ready", subject.warnings(), is_verbose=is_verbose)

    async def _act(self, scope: Mapping[str, Any], headers: Mapping[str, str], receive: Receive) -> _Answer:
        if not _is_local(scope):
            return _Answer(403, b"This port has no TLS, so it serves operators only on localhost. Use an SSH tunnel.\n")
        token = _token(headers)
        request = dict(parse_qsl(scope["query_string"].decode("latin-1")))
        try:
            if scope["path"] == "/runs":
                return _Answer(200, (await self._subject.show_runs(token, request)).encode(), "application/json")
            if scope["path"] == "/actors":
                return _Answer(
                    200, (await self._subject.browse(token, await _form(receive))).encode(), "application/json"
                )
            outcome = await self._subject.act(token, request)
        except OrbitError as error:
            status = 403 if isinstance(error, AuthenticationError) else 400 if isinstance(error, ParseError) else 409
            return _Answer(status, f"{error.message} ({error.orb_code})\n".encode())
        return _Answer(200, f"{outcome}\n".encode())

    # ------------------------------------------------------------ the stream

    async def _stream(self, method: str, token: str, receive: Receive, send: Send) -> None:
        """Send the state of the cluster as server-sent events, until the client leaves or the node stops."""
        if not self._places:
            busy = _Answer(503, b"Too many pages watch this node.\n", headers={"retry-after": "10"})
            await _send(send, busy)
            return
        self._places -= 1
        gone = create_task(_until_gone(receive), name="watch page")
        try:
            await _begin(send, 200, "text/event-stream", {})
            if method == "GET":
                watching = self._subject.watch(token)
                async with aclosing(watching) as states:  # type: ignore[type-var]  # an async generator
                    async for state in states:
                        if gone.done():
                            break
                        await _continue(send, b"data: " + state + b"\n\n")
            await _continue(send, b"", more=False)
        finally:
            self._places += 1
            gone.cancel()


def _is_local(scope: Mapping[str, Any]) -> bool:
    client = scope.get("client")
    return ip_address(client[0]).is_loopback if client else False


def _token(headers: Mapping[str, str]) -> str:
    return headers.get("authorization", "").removeprefix("Bearer").lstrip()


def _health(problems: Sequence[str], word: str, warnings: Sequence[str], *, is_verbose: bool) -> _Answer:
    if problems:
        return _Answer(503, "".join(f"{quote(problem, 1000)}\n" for problem in problems).encode())
    if not is_verbose:
        return _Answer(200, b"ok\n")
    lines = (f"the node is {word}", *(f"warning: {quote(text)}" for text in warnings))
    return _Answer(200, "".join(f"{line}\n" for line in lines).encode())


async def _form(receive: Receive) -> dict[str, str]:
    """Return the fields in a request's body. Raises ParseError."""
    body = bytearray()
    with suppress(TimeoutError):
        async with asyncio.timeout(_PATIENCE):
            while (message := await receive())["type"] == "http.request":
                body += message.get("body", b"")
                if len(body) > _LARGEST_BODY:
                    raise ParseError(f"a request has at most {_LARGEST_BODY:,} bytes: use the command line")
                if not message.get("more_body"):
                    return dict(parse_qsl(body.decode("latin-1"), keep_blank_values=True))
    raise ParseError("the request is incomplete")


async def _until_gone(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _begin(send: Send, status: int, kind: str, headers: Mapping[str, str]) -> None:
    named = {**_COMMON, "content-type": kind, **headers}
    pairs = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in named.items()]
    await send({"type": "http.response.start", "status": status, "headers": pairs})


async def _continue(send: Send, body: bytes, *, more: bool = True) -> None:
    await send({"type": "http.response.body", "body": body, "more_body": more})


async def _send(send: Send, answer: _Answer) -> None:
    length = {"content-length": str(len(answer.body))}
    await _begin(send, answer.status, answer.kind, {**answer.headers, **length})
    await _continue(send, answer.body, more=False)


@dataclass(frozen=True, slots=True)
class Document:
    """The admin page as one HTML document, with styles and scripts inlined so that it needs no external resources.

    Attributes:
        policy: the Content-Security-Policy that allows only the page's own styles and scripts.
    """

    html: bytes
    policy: str

    @classmethod
    def load(cls) -> Self:
        """Read the files of the page, and put them together."""
        folder = resources.files(__package__) / "static"
        style = (folder / "style.css").read_text(encoding="utf-8")
        script = "\n".join((folder / name).read_text(encoding="utf-8") for name in _SCRIPTS)
        html = (folder / "index.html").read_text(encoding="utf-8")
        html = html.replace("/* style.css */", style).replace("/* scripts */", script)
        rules = (
            "default-src 'none'",
            f"style-src '{_digest(style)}'",
            f"script-src '{_digest(script)}'",
            "connect-src 'self'",
            "img-src data:",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        )
        return cls(html.encode(), "; ".join(rules))


def _digest(text: str) -> str:
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
