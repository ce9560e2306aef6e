"""The definition of a method: its path, its shape, and the types of its messages."""

from __future__ import annotations

import enum
from collections.abc import Callable, Hashable
from dataclasses import field
from operator import attrgetter
from typing import NamedTuple, Protocol

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.late_methods import frozen_dataclass
from orbit_lite.rpc.wire.serialization import encoder


class _Sides(NamedTuple):
    client_streaming: bool
    server_streaming: bool


class Cardinality(_Sides, enum.Enum):
    """The four kinds of gRPC method.

    Each value is a pair of booleans: whether the requests are a stream, and whether the replies are a stream.
    """

    UNARY_UNARY = False, False
    UNARY_STREAM = False, True
    STREAM_UNARY = True, False
    STREAM_STREAM = True, True


class CardinalityLike(Hashable, Protocol):
    """A `Cardinality`, or grpclib's equivalent, which betterproto's stubs and services use."""

    @property
    def client_streaming(self) -> bool: ...
    @property
    def server_streaming(self) -> bool: ...


UNARY = Cardinality.UNARY_UNARY


_FIELDS = attrgetter("path", "client_streaming", "server_streaming", "request_type", "reply_type")


@frozen_dataclass()
class Method:
    """The definition of a gRPC method: its path, which sides are streams, and its message types.

    Attributes:
        path: `/package.Service/Method`. Paths are compared byte by byte.
    """

    path: str
    client_streaming: bool
    server_streaming: bool
    request_type: type
    reply_type: type

    is_unary: bool = field(init=False)
    """Whether a call has one request and one reply."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "is_unary", not (self.client_streaming or self.server_streaming))

    @classmethod
    def of(cls, path: str, cardinality: CardinalityLike, request_type: type, reply_type: type) -> Method:
        """Return a `Method` with this path, cardinality and message types.

        These are the values by which the stubs and services of grpclib and betterproto describe a gRPC method.
        """
        return method_of(path, cardinality, request_type, reply_type)

    def encode_request(self, message: object) -> bytes:
        """Return the request's bytes. Raises SerializationError if it has another type or cannot be encoded."""
        return encoder(self.request_type)(message)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            # False would let a guard such as `if call.method == "/a.B/C": refuse()` admit everybody.
            raise TypeError("a Method is no text: compare its `path`")
        return _FIELDS(self) == _FIELDS(other) if isinstance(other, Method) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.path)  # so a search in a set of paths also reaches `__eq__`


@lru_cache(maxsize=4096)
def _remembered(path: str, cardinality: CardinalityLike, request_type: type, reply_type: type) -> Method:
    return Method(path, cardinality.client_streaming, cardinality.server_streaming, request_type, reply_type)


#: `Method.of` without the overhead of a class method.
method_of: Callable[[str, CardinalityLike, type, type], Method] = _remembered


def is_health(path: str) -> bool:
    """Return whether a method belongs to gRPC's health service."""
    return path.startswith("/grpc.health.v1.Health/")


def is_of_node(path: str) -> bool:
    """Return whether a method belongs to the services of a node, or of a member of Raft."""
    return path.startswith(("/orbit.consensus.", "/orbit.lite.", "/orbit.shared.", "/orbit.transactions."))
