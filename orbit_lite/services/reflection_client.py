"""A client that learns by reflection which services and messages another process has."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.errors import OrbitError, SerializationError, Status
from orbit_lite.rpc import Cardinality, NotFound, Unimplemented, rpc_error
from orbit_proto.grpc.reflection import v1, v1alpha

#: Limits on what we accept from a peer for one pool: number of files, and total bytes.
MOST_FILES = 1000
MOST_BYTES = 64 << 20

_T = TypeVar("_T")
_Ask = Callable[[str, Any], Coroutine[Any, Any, Any]]
#: The kind of answer to each question that does not ask for a file.
_ANSWERS = {
    "list_services": "list_services_response",
    "all_extension_numbers_of_type": "all_extension_numbers_response",
}

_log = logging.getLogger("orbit_lite.services")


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

        An imported file that the server lacks is left out, and listed in the pool's `missing`. If you then need one of
        its types, the pool's error names the file.

        The pool also gets the files that extend its messages, except for custom options. If the server fails to send
        these, a warning is logged.

        Args:
            symbols: full names of services, methods (`package.Service/Method` too), messages, enums or extensions.

        Raises:
            NotFound: the server does not know a symbol.
            SerializationError: the descriptors are invalid, or too many.
        """
        files = _Collector()
        deadline = asyncio.get_running_loop().time() + self._timeout
        await self._talk(partial(files.add_symbols, symbols))
        while files.wanted():
            with suppress(NotFound):  # some servers end the stream at each file that they lack
                await self._talk_once(files.add_imports, deadline - asyncio.get_running_loop().time())
        if files.extendable():
            try:  # on a stream of its own, which a server without support for extensions may end
                await self._talk_once(files.add_extensions, deadline - asyncio.get_running_loop().time())
            except OrbitError as error:
                _log.warning("extensions may be missing, since reflection did not describe them: %s", error)
        return files.pool

    async def _talk(self, conversation: Callable[[_Ask], Coroutine[Any, Any, _T]]) -> _T:
        """Open a reflection stream, run `conversation` on it, and return that function's result.

        `conversation` gets a function that sends one question. If the server does not implement reflection v1, the
        conversation is repeated with v1alpha.
        """
        while True:
            try:
                return await self._talk_once(conversation, self._timeout)
            except Unimplemented:
                if len(self._versions) == 1:
                    raise
                self._versions = self._versions[1:]

    async def _talk_once(self, conversation: Callable[[_Ask], Coroutine[Any, Any, _T]], timeout: float) -> _T:
        version, proto = self._versions[0]
        path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
        types = proto.ServerReflectionRequest, proto.ServerReflectionResponse
        async with self._channel.request(path, Cardinality.STREAM_STREAM, *types, timeout=timeout) as call:
            answer = await conversation(partial(_ask, call, proto))
            await call.end()
            await call.recv_message()  # wait for the status, else the server counts a cancelled call
            return answer


class _Collector:
    """Fills a pool with a server's files, within MOST_FILES and MOST_BYTES."""

    def __init__(self) -> None:
        self.pool = DescriptorPool()
        self._size = 0
        self._asked_files: set[str] = set()
        self._asked_messages: set[str] = set()

    async def add_symbols(self, symbols: tuple[str, ...], ask: _Ask) -> None:
        for symbol in symbols:
            self._add(await ask("file_containing_symbol", symbol.removeprefix("/").replace("/", ".")))

    def wanted(self) -> list[str]:
        """Return the imported files that are missing, and for which the server has not been asked."""
        return [name for name in self.pool.missing if name not in self._asked_files]

    def extendable(self) -> list[str]:
        """Return the messages that allow extensions, and about which the server has not been asked."""
        return [
            name
            for name, symbol in self.pool._symbols.items()
            if isinstance(symbol.descriptor, pb.DescriptorProto) and symbol.descriptor.extension_range
            if symbol.file.package != "google.protobuf" and name not in self._asked_messages
        ]

    async def add_extensions(self, ask: _Ask) -> None:
        while messages := self.extendable():
            self._asked_messages.update(messages)
            for message in messages:
                numbers = []
                with suppress(NotFound):  # some servers answer so for a message without extensions
                    numbers = (await ask("all_extension_numbers_of_type", message)).extension_number
                for number in sorted(set(numbers)):
                    known = self.pool._known_extensions.get(message, {}).values()
                    if all(extension.number != number for extension in known):
                        self._check_limits()
                        self._add(await ask("file_containing_extension", (message, number)))
                        await self.add_imports(ask)

    async def add_imports(self, ask: _Ask) -> None:
        while wanted := self.wanted():
            for name in wanted:
                self._check_limits()
                self._asked_files.add(name)
                self._add(await ask("file_by_filename", name))

    def _check_limits(self) -> None:
        if len(self.pool.files) >= MOST_FILES or self._size > MOST_BYTES:
            raise SerializationError(f"too many files: {len(self.pool.files)}, {self._size} bytes")

    def _add(self, answer: Any) -> None:
        for file in answer.file_descriptor_proto:
            self.pool.add(file)
            self._size += len(file)


async def _ask(call: Any, proto: Any, question: str, value: Any) -> Any:
    """Send one question on a reflection stream, and return the content of its answer. Raises the server's error.

    For the name of a file that the server lacks, the answer has no files.
    """
    if question == "file_containing_extension":
        value = proto.ExtensionRequest(*value)
    await call.send_message(proto.ServerReflectionRequest(**{question: value}))
    response = await call.recv_message()
    if response is None:
        raise SerializationError("the server ended the reflection stream without an answer")
    kind, content = betterproto.which_one_of(response, "message_response")
    answer: Any = content
    if kind == "error_response":
        if question == "file_by_filename" and answer.error_code == Status.NOT_FOUND:
            return proto.FileDescriptorResponse()
        known = answer.error_code in set(Status) - {Status.OK}
        raise rpc_error(Status(answer.error_code) if known else Status.UNKNOWN, answer.error_message)
    if kind != _ANSWERS.get(question, "file_descriptor_response"):
        raise SerializationError(f"the server answered {question} with {kind or 'nothing'}")
    return answer
