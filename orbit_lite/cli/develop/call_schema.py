"""Where the command `call` learns a server's services and messages: from files of descriptors, or by reflection."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.json import to_json
from orbit_lite.errors import IoError, OrbitError, ParseError, Status, quote

if TYPE_CHECKING:
    from orbit_lite.rpc import StatusDetail
    from orbit_lite.services import ReflectionClient

#: Most bytes of a file of descriptors. Real files are far smaller.
_LARGEST_FILE = 64 << 20


class UndescribedError(Exception):
    """A server lists a service, but its reflection has answered with `error` when it was asked for the descriptors."""

    def __init__(self, error: OrbitError) -> None:
        super().__init__(error)
        self.error = error


class FileSchema:
    """The declarations in serialized FileDescriptorSets. The constructor raises IoError and ParseError."""

    def __init__(self, files: Sequence[Path]) -> None:
        self._pool = DescriptorPool()
        for file in files:
            name = quote(str(file))
            try:
                with file.open("rb") as opened:
                    data = opened.read(_LARGEST_FILE + 1)
            except OSError as error:
                raise IoError(f"--descriptors: cannot read {name!r}: {error.strerror}") from error
            if len(data) > _LARGEST_FILE:
                raise ParseError(f"--descriptors: {name!r} has more than {_LARGEST_FILE >> 20} MiB")
            try:
                self._pool.add_set(data)
            except OrbitError as error:
                advice = (
                    "name the descriptors.binpb of a generated package, or the output of protoc --include_imports -o"
                )
                raise ParseError(f"--descriptors: {name!r} is no descriptor set ({error.message}): {advice}") from error

    async def list_services(self) -> Sequence[str]:
        """Return the full names of the services, sorted."""
        return self._pool.services()

    async def pool_for(self, *symbols: str) -> DescriptorPool:
        """Return all descriptors."""
        return self._pool


class ReflectedSchema:
    """The declarations that a server tells. All methods raise OrbitError."""

    def __init__(self, reflection: ReflectionClient) -> None:
        self._reflection = reflection

    async def list_services(self) -> Sequence[str]:
        """Return the full names of the services, sorted."""
        return await self._reflection.list_services()

    async def pool_for(self, *symbols: str) -> DescriptorPool:
        """Return the descriptors of these symbols. Also raises UndescribedError."""
        try:
            return await self._reflection.pool_for(*symbols)
        except OrbitError as error:
            if error.code is Status.NOT_FOUND:
                with suppress(OrbitError):
                    if set(symbols) <= set(await self.list_services()):
                        raise UndescribedError(error) from None
                await self._check_not_missing(symbols)
            raise

    async def _check_not_missing(self, symbols: Sequence[str]) -> None:
        """Raise SymbolNotFound if the server's services take one of these types from a file that it lacks."""
        try:
            pool = await self._reflection.pool_for(*await self.list_services())
        except OrbitError:
            return
        for symbol in symbols:
            if pool.find(symbol) is None:
                pool._check_not_missing(symbol)


Schema = FileSchema | ReflectedSchema


async def detail_as_json(detail: StatusDetail, schema: Schema, known: DescriptorPool) -> object:
    """Return an error's detail as the JSON of an `Any`, or with its bytes in base64 if nothing describes it.

    Args:
        known: the descriptors of the called service, which need not import the detail's file.
    """
    packed: Any = known.message("google.protobuf.Any")
    message = packed(type_url=detail.type_url, value=detail.value)
    with suppress(OrbitError):
        return to_json(message, types=known.message)
    with suppress(OrbitError, UndescribedError):
        return to_json(message, types=(await schema.pool_for(detail.type_name)).message)
    return {"@type": detail.type_url, "@base64": base64.b64encode(detail.value).decode()}
