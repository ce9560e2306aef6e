"""Data about a server that all calls share, created once for a channel or a pool's endpoint."""

from __future__ import annotations

import asyncio
import copy
import sys
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from orbit_lite.errors import OrbitError, Status
from orbit_lite.rpc.call_log import client_log, log_call
from orbit_lite.rpc.client.calls.time_limit import OF_TRANSPORT, TimeLimit
from orbit_lite.rpc.client.credentials import Credentials
from orbit_lite.rpc.client.options import ClientOptions
from orbit_lite.rpc.endpoint import Endpoint, without_interface
from orbit_lite.rpc.link.timers import Timers
from orbit_lite.rpc.method import UNARY, Method, method_of
from orbit_lite.rpc.rpc_config import LARGEST_MESSAGE, TransportConfig, check_compression
from orbit_lite.rpc.wire.framing import RESULT_PATHS, framer
from orbit_lite.rpc.wire.headers import RequestHeads
from orbit_lite.rpc.wire.metadata import Metadata
from orbit_lite.rpc.wire.serialization import encoder
from orbit_lite.rpc.wire.sub_messages import limited_decoder

if TYPE_CHECKING:
    from orbit_lite.rpc.extensions import Extensions
    from orbit_lite.telemetry.metrics import MethodStats

# Form: grpc/doc/PROTOCOL-HTTP2.md, `User-Agent`. The version is looked up, since rpc must not import the top package.
USER_AGENT = (
    f"grpc-python-orbit-lite/{sys.modules['orbit_lite'].__version__} "
    f"({sys.implementation.name} {'.'.join(map(str, sys.version_info[:3]))})"
)
#: Most methods that a target remembers.
_METHODS = 4096

R = TypeVar("R")


class UnaryMethod(Generic[R]):
    """A unary method with its prepared functions to encode requests and decode replies.

    Attributes:
        frame: encodes a request and adds gRPC's length prefix.
        stats: counts the method's calls. A pool sets it at the first call.
    """

    __slots__ = ("decode", "frame", "method", "path", "stats")

    def __init__(self, method: Method, max_size: int, max_reply_size: int, *, packed: bool | str) -> None:
        self.method = method
        self.path = method.path
        self.stats: MethodStats | None = None
        self.frame = framer(encoder(method.request_type), max_size, packed=packed)
        self.decode: Callable[[bytes], Any] = limited_decoder(method.reply_type, max_reply_size)


class Target:
    """The settings that all calls to one server share: request headers, size limits, interceptors and tracing.

    Args:
        options: the client's, as `checked` has returned them.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        config: TransportConfig,
        credentials: Credentials,
        options: ClientOptions | None = None,
    ) -> None:
        options = options or {}
        self.url = endpoint.url
        self.endpoint = endpoint
        self.tracing = options.get("tracing")
        self.request_timeout = config.request_timeout
        self.max_request_size = config.max_send_size or config.max_message_size
        self.max_reply_size = config.max_message_size
        self._max_result_size = LARGEST_MESSAGE
        #: The service config's fields, by the settings whose limits they have lowered.
        self._lowered: dict[str, str] = {}
        self.packed: bool | str = check_compression(options.get("compression")) or False
        self.interceptors = options.get("interceptors", ())
        #: Makes the calls in place of `ClientCall`, if the channel has grpclib's listeners or codecs.
        self.make_call: Callable[..., Any] | None = None
        self.extensions: Extensions | None = None  # those listeners and codecs
        self._shared_names = credentials.metadata.keys()
        scheme, shown = "https" if endpoint.tls else "http", credentials.metadata
        authority = without_interface(options.get("authority") or endpoint.authority)
        heads = RequestHeads(scheme, authority, USER_AGENT, packed=self.packed, metadata=shown)
        #: Returns the headers of a request. An attribute for speed, since every call uses it.
        self.request_headers = heads.request
        self._set_metadata = heads._set_extra
        # The key is the path alone, whose hash is cached: hashing all three would cost more than this cache saves.
        self._methods: dict[str, UnaryMethod[Any]] = {}
        self._timers: Timers | None = None
        self._limited: dict[tuple[int | None, int | None], Target] = {}

    def copy(self) -> Target:
        """Return a target with the same settings, which the caller may change."""
        target = copy.copy(self)
        target._methods = {}
        target._limited = {}
        return target

    def log_call(self, path: str, status: Status, started: float, metadata: Metadata) -> None:
        """Log the end of a call's attempt, which has begun at the monotonic time `started`. See `log_call`."""
        names = [*self._shared_names, *metadata]
        log_call(client_log, path, peer=self.url, status=status.name, seconds=monotonic() - started, names=names)

    def limited(self, request: int | None, reply: int | None) -> Target:
        """Return a copy of this target with a service config's size limits, if they are lower. None lowers nothing."""
        target = self._limited.get((request, reply))
        if target is None:
            target = self._limited[request, reply] = self.copy()
            target._lowered = self._lowered.copy()
            if request is not None and request < self.max_request_size:
                target.max_request_size = request
                target._lowered["(the sender's max_send_size, or else its max_message_size)"] = "maxRequestMessageBytes"
            if reply is not None and reply < self.max_reply_size:
                target._lowered["(the receiver's max_message_size)"] = "maxResponseMessageBytes"
            if reply is not None:
                target.max_reply_size = min(reply, self.max_reply_size)
                target._max_result_size = min(reply, self._max_result_size)
        return target

    def time_limit(self, started: float, timeout: float) -> TimeLimit | None:
        """Return the limit for `name_timeout`, if a unary call has the timeout of a call that sets none."""
        return (started, timeout, OF_TRANSPORT) if timeout == self.request_timeout else None

    def name_limit(self, error: OrbitError) -> None:
        """Let an error of this side name the service config's field, if that has set the limit which it names."""
        for setting, field in self._lowered.items():
            if error.message.endswith(setting):
                error.message = f"{error.message.removesuffix(setting)}({field} in the service config)"
                error.args = (error.message,)

    def largest_reply(self, path: str) -> int:
        """Return the size limit, in bytes, for the replies of the method at `path`.

        That is `max_reply_size`, except for methods that return an actor's results, whose limit may be higher. The
        fast paths accept only replies up to `max_reply_size`, and leave larger replies to the general path.
        """
        return self._max_result_size if path in RESULT_PATHS else self.max_reply_size

    def method(self, path: str, request_type: type, reply_type: type[R]) -> UnaryMethod[R]:
        """Return a `UnaryMethod`, which encodes the requests and decodes the replies of the method at `path`.

        The result is cached by path. A call with other message types replaces the cached entry, but that is rare.
        """
        known = self._methods.get(path)
        if (
            known is not None
            and (method := known.method).request_type is request_type
            and method.reply_type is reply_type
        ):
            return known
        if len(self._methods) >= _METHODS:
            self._methods.clear()
        method = method_of(path, UNARY, request_type, reply_type)
        # Calls of `make_call` convert their messages themselves, and a user's codec may take any type.
        converted = method if self.make_call is None else method_of(path, UNARY, bytes, bytes)
        known = UnaryMethod(converted, self.max_request_size, self.largest_reply(path), packed=self.packed)
        known.method = method
        self._methods[path] = known
        return known

    def timers(self) -> Timers:
        """Return the `Timers` object that enforces the deadlines of calls. Each event loop gets a new such object."""
        loop = asyncio.get_running_loop()
        if self._timers is None or self._timers.loop is not loop:
            self._timers = Timers(loop)
        return self._timers
