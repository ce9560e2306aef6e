"""A client that learns by reflection which services and messages another process has."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

import betterproto

from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.errors import SerializationError, Status
from orbit_lite.rpc import Cardinality, NotFound, Unimplemented, rpc_error
from orbit_proto.grpc.reflection import v1, v1alpha

__all__ = ["ReflectionClient"]

#: Limits on what we accept from a peer for one pool: number of files, and total bytes.
MOST_FILES = 1000
MOST_BYTES = 64 << 20

_T = TypeVar("_T")
_Ask = Callable[[str, str], Coroutine[Any, Any, Any]]


class ReflectionClient:
    """Asks the server behind `channel` by reflection v1, or by v1alpha if the server does not know v1.

    All methods raise OrbitError, which is Unimplemented if the server has no reflection.

    Args:
        timeout: seconds for each method of this class.
    """

    def __init__(self, channel: Any, *, timeout: float = 30.0) -> None:
        self._channel = channel
        self._timeout = timeout
        self._versions: list[tuple[str, Any]] = [("v1", v1), ("v1alpha", v1alpha)]

    async def list_services(self) -> tuple[str, ...]:
        """Return the full names of the services, sorted."""
        listed = await self._talk(lambda ask: ask("list_services", ""))
        return tuple(sorted(service.name for service in listed.service))

    async def pool_for(self, *symbols: str) -> DescriptorPool:
        """Return a pool with the files that declare the symbols, and all files that these import.

        Args:
            symbols: full names of services, methods (`package.Service/Method` too), messages or enums.

        Raises:
            NotFound: the server does not know a symbol.
            SerializationError: the descriptors are invalid, or too many.
        """

        async def collect(ask: _Ask) -> DescriptorPool:
            pool = DescriptorPool()
            size = 0
            for symbol in symbols:
                name = symbol.removeprefix("/").replace("/", ".")
                size += _add(pool, await ask("file_containing_symbol", name))
            asked: set[str] = set()
            while wanted := [name for name in pool.missing if name not in asked]:
                for name in wanted:
                    if len(pool.files) >= MOST_FILES or size > MOST_BYTES:
                        raise SerializationError(f"too many files: {len(pool.files)}, {size} bytes")
                    asked.add(name)
                    try:
                        size += _add(pool, await ask("file_by_filename", name))
                    except NotFound:
                        if not name.startswith("google/protobuf/"):  # the pool knows these without their files
                            raise
            return pool

        return await self._talk(collect)

    async def _talk(self, conversation: Callable[[_Ask], Coroutine[Any, Any, _T]]) -> _T:
        """Open a reflection stream, run `conversation` on it, and return that function's result.

        `conversation` gets a function that sends one question. If the server does not implement reflection v1, the
        conversation is repeated with v1alpha.
        """
        while True:
            version, proto = self._versions[0]
            path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
            types = proto.ServerReflectionRequest, proto.ServerReflectionResponse
            try:
                async with self._channel.request(
                    path, Cardinality.STREAM_STREAM, *types, timeout=self._timeout
                ) as call:
                    answer = await conversation(partial(_ask, call, proto))
                    await call.end()
                    await call.recv_message()  # wait for the status, else the server counts a cancelled call
                    return answer
            except Unimplemented:
                if len(self._versions) == 1:
                    raise
                self._versions = self._versions[1:]


async def _ask(call: Any, proto: Any, question: str, value: str) -> Any:
    """Send one question on a reflection stream, and return the content of its answer. Raises the server's error."""
    await call.send_message(proto.ServerReflectionRequest(**{question: value}))
    response = await call.recv_message()
    if response is None:
        raise SerializationError("the server ended the reflection stream without an answer")
    kind, content = betterproto.which_one_of(response, "message_response")
    answer: Any = content
    if kind == "error_response":
        known = answer.error_code in set(Status) - {Status.OK}
        raise rpc_error(Status(answer.error_code) if known else Status.UNKNOWN, answer.error_message)
    expected = "list_services_response" if question == "list_services" else "file_descriptor_response"
    if kind != expected:
        raise SerializationError(f"the server answered {question} with {kind or 'nothing'}")
    return answer


def _add(pool: DescriptorPool, answer: Any) -> int:
    """Add the file descriptors in a reflection answer to `pool`. Return their total size in bytes."""
    files: list[bytes] = answer.file_descriptor_proto
    for file in files:
        pool.add(file)
    return sum(map(len, files))
