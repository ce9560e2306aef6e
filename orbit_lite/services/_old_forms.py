"""Adapters that keep the deprecated signatures and classes of `orbit_lite.services` working."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from orbit_lite._compat import warn, warn_about
from orbit_lite.config import Config, number, seconds, whole
from orbit_lite.errors import ConfigurationError, SerializationError
from orbit_lite.model import InvocationRequest, Json, JsonText, NodeId
from orbit_lite.model._json_values import parse_result, render_json
from orbit_lite.services import InvocationStream

_TEXT = frozenset({"str", str(str), "str | None", "Optional[str]", "typing.Optional[str]"})


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamConfig(Config):
    """The limits of an `InvocationStream`.

    The stream ignores the settings `backoff_…`, because its channel decides when to reconnect.
    """

    request_timeout: float = seconds(30.0, 0.001)
    max_in_flight: int = whole(1024, 1, 1_000_000)
    max_waiting: int = whole(10_000, 1, 1_000_000)
    backoff_initial: float = seconds(0.1, 0.0, 3600.0)
    backoff_multiplier: float = number(2.0, 1.0, 100.0)
    backoff_max: float = seconds(1.0, 0.0, 3600.0)

    def _check_together(self) -> None:
        if self.backoff_max < self.backoff_initial:
            raise ConfigurationError(f"backoff_max={self.backoff_max!r}: must be at least backoff_initial")

    def backoff(self, failures: int, draw: float) -> float:
        """Return the seconds to wait before the next attempt.

        Args:
            failures: the number of failures in a row.
            draw: a random number from 0 to 1.
        """
        longest = min(self.backoff_max, self.backoff_initial * self.backoff_multiplier ** min(failures - 2, 64))
        return draw * longest if failures > 1 else 0.0


# ---------------------------------------------------------------- InvocationStream


def invocation_stream(
    new: Callable[..., None], self: InvocationStream, channel: object, *, config: StreamConfig | None, **others: Any
) -> None:
    warn("InvocationStream(config=)", "pass max_in_flight and max_waiting, and a timeout to each call")
    limits = config or StreamConfig()
    new(self, channel, max_in_flight=limits.max_in_flight, max_waiting=limits.max_waiting, **others)

    async def invoke(request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None) -> Json:
        limit = limits.request_timeout if timeout is None else timeout
        return await _value(self, request, attempts, limit)

    vars(self).update(invoke=invoke, _config=limits)


async def invoke(self: InvocationStream, request: InvocationRequest, attempts: int) -> Any:
    """Implement the deprecated form of `InvocationStream.invoke`, in which the caller passes no timeout.

    This form returns the decoded result, whereas the current form returns JSON text.
    """
    warn("InvocationStream.invoke without a timeout", "pass timeout=, and read the text by json.loads")
    return await _value(self, request, attempts, config(self).request_timeout)


async def _value(self: InvocationStream, request: InvocationRequest, attempts: int, timeout: float) -> Json:
    text = await type(self).invoke(self, request, attempts=attempts, timeout=timeout)
    return parse_result(text, peer=self.peer, method=f"{request.reference.addressable_type}.{request.method}")


def config(self: InvocationStream) -> StreamConfig:
    return vars(self).get("_config") or StreamConfig(max_in_flight=self._max_in_flight, max_waiting=self._max_waiting)


# ---------------------------------------------------------------- OrbitConnectionService


def connection_service(
    new: Callable[..., None], self: object, node_id: NodeId, handler: object, *, relay: object = None, **others: Any
) -> None:
    new(self, node_id, AsText(handler, "handle"), relay=None if relay is None else AsText(relay, "invoke"), **others)


class AsText:
    """Wraps a user's handler or invoker, so that one of its methods always returns JSON text.

    A method that was written for an earlier release returns plain values, which this wrapper encodes. A newer method
    returns JSON text itself. The return annotation tells the two apart: `Json` means plain values, and `JsonText` or
    `str` means text. Without such an annotation, the method's first result other than None decides.

    A method that is known to return text may still return a plain value now and then. The wrapper encodes that value,
    but goes on treating the method as one that returns text.
    """

    def __init__(self, given: Any, method: str) -> None:
        self._given = given
        self._method = method
        self._gives_values = hasattr(given, "_gives_values")
        self._gives_text = False
        setattr(self, method, self._call)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._given, name)

    async def _call(self, *arguments: Any, **named: Any) -> JsonText:
        method = getattr(self._given, self._method)
        result: JsonText | Any = await method(*arguments, **named)
        if not self._gives_values:
            annotation = str(inspect.get_annotations(method).get("return", ""))
            if annotation.endswith(("JsonText", str(JsonText))):
                return result
            if _is_json(result) and not (annotation.endswith("Json") or "dict[" in annotation):
                self._gives_text = True
                return result
            warn_about(method, f"A value as the result of {self._method}", "return its JSON text: json.dumps(value)")
            self._gives_values = result is not None and not self._gives_text and annotation not in _TEXT
        return render_json(result, "the result")


def _is_json(result: object) -> bool:
    if not isinstance(result, str):
        return isinstance(result, bytes)
    try:
        parse_result(result)
    except SerializationError:
        return False
    return True
