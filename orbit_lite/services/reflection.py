"""Server reflection, v1 and v1alpha: describes the services of this process by the descriptors that ship with it.

We send a file as the bytes that protoc wrote, together with the files that it needs; those go out only once per stream.

Clients keep files by name, so each name stands for one version. Versions differ for harmless reasons: another protoc,
buf's comments, another release of orbit-lite, or our shortened copy of another project's file.

Source: grpc/doc/server-reflection.md, grpc/reflection/v1/reflection.proto.
"""

from __future__ import annotations

import logging
import pkgutil
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from typing import Any, NamedTuple, cast

import betterproto

from orbit_lite._base.caches import cached_property
from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool, ProtoFile, Symbol
from orbit_lite.errors import Status, quote
from orbit_lite.rpc.server.routes import Servable
from orbit_proto.grpc.reflection import v1, v1alpha

log = logging.getLogger("orbit_lite.services")

NAMES = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")

#: These files come with protoc or with orbit-lite, whose releases may move or remove a declaration.
_SUPPLIED = ("google/protobuf/", "orbit/")


def reflection_services(
    served: Iterable[Servable | str], *, descriptors: Iterable[bytes] = ()
) -> list[v1.ServerReflectionBase | v1alpha.ServerReflectionBase]:
    """Return both versions of the reflection service, for a server that also serves these services.

    Raises DecodeError and DescriptorError for bad descriptors.

    Args:
        served: the services that the `Server` gets, or their full names.
        descriptors: serialized FileDescriptorSets of services beyond orbit-lite's own, as
            `protoc --include_imports --descriptor_set_out` writes them. Their version of a file wins over orbit-lite's.
    """
    catalogue = _Catalogue(descriptors, shipped_descriptors())  # a started server may be unable to read its files
    services = sorted(set(NAMES).union(*map(_names_of, served)))
    return [_ReflectionV1(v1, catalogue, services), _ReflectionV1Alpha(v1alpha, catalogue, services)]


def _names_of(service: Servable | str) -> set[str]:
    return {service} if isinstance(service, str) else {path.split("/")[1] for path in service.__mapping__()}


def shipped_descriptors() -> bytes:
    """Return the FileDescriptorSet of everything in orbit_proto."""
    return cast(bytes, pkgutil.get_data("orbit_proto", "descriptors.binpb"))  # `importlib.resources` is slow to load


class _Catalogue:
    """The files of the user's descriptor sets, and those files of orbit-lite whose names the user's sets lack.

    The constructor raises DecodeError and DescriptorError.

    Args:
        given: the user's serialized FileDescriptorSets.
        shipped: orbit-lite's own set. It is decoded on first use, since most servers are never asked.
    """

    def __init__(self, given: Iterable[bytes], shipped: bytes) -> None:
        self._given_pools = [_pool_of(descriptor_set) for descriptor_set in given]
        self._given_files = _choose_versions(self._given_pools)
        self._shipped = shipped

    @cached_property
    def _pools(self) -> list[DescriptorPool]:
        return [*self._given_pools, _pool_of(self._shipped)]

    @cached_property
    def files(self) -> dict[str, ProtoFile]:
        """The served files, by name."""
        return {file.name: file for file in self._pools[-1].files} | self._given_files

    def file_declaring(self, name: str) -> ProtoFile | None:
        """Return the file of a message, enum, service, method or extension, or None if no served file declares it."""
        for pool in self._pools:
            symbol = pool.find(name)
            if symbol is not None and self._serves(symbol):
                return symbol.file
        return None

    def files_extending(self, message: str) -> dict[int, ProtoFile]:
        """Return the file of each extension of a message, by the extension's number."""
        found: dict[int, ProtoFile] = {}
        for pool in self._pools:
            for symbol in filter(self._serves, pool._extensions_of(message).values()):
                found.setdefault(symbol.descriptor.number, symbol.file)
        return found

    def _serves(self, symbol: Symbol) -> bool:
        return self.files[symbol.file.name] is symbol.file


def _pool_of(descriptor_set: bytes) -> DescriptorPool:
    pool = DescriptorPool()
    pool.add_set(descriptor_set)
    return pool


class _Version(NamedTuple):
    """What one descriptor set has under a file's name.

    Attributes:
        declarations: the full names of the messages, enums, services, methods and extensions.
        members: the fields and enum values, such as `money.Money.cents = 1`.
    """

    file: ProtoFile
    declarations: set[str]
    members: set[str]


def _choose_versions(pools: Iterable[DescriptorPool]) -> dict[str, ProtoFile]:
    """Return the version to serve for each file name. Raises DescriptorError."""
    versions: dict[str, list[_Version]] = {}
    for pool in pools:
        in_pool = {file.name: _Version(file, set(), set()) for file in pool.files}
        for name, symbol in (pool._symbols | pool._extensions).items():
            version = in_pool[symbol.file.name]
            version.declarations.add(name)
            members = [*getattr(symbol.descriptor, "field", ()), *getattr(symbol.descriptor, "value", ())]
            version.members.update(f"{name}.{member.name} = {member.number}" for member in members)
        for name, version in in_pool.items():
            versions.setdefault(name, []).append(version)
    return {name: _fullest(name, candidates) for name, candidates in versions.items()}


def _fullest(name: str, versions: list[_Version]) -> ProtoFile:
    """Return the first version with the most declarations, and among these with the most members.

    Raises DescriptorError if that hides a declaration of the user's, and logs a warning if it hides a member.
    """
    served = max(versions, key=lambda version: (len(version.declarations), len(version.members)))
    if name.startswith(_SUPPLIED):
        return served.file
    conflict = f"two different files are named {quote(name)!r}"
    advice = "Rename one of them, or generate both packages from the same version of that file"
    hidden = {symbol for version in versions for symbol in version.declarations - served.declarations}
    if hidden:
        raise DescriptorError(f"{conflict}, and only one declares {min(hidden)}. {advice}")
    hidden = {member for version in versions for member in version.members - served.members}
    if hidden:
        log.warning("%s, and reflection serves the file that lacks %s. %s", conflict, min(hidden), advice)
    return served.file


class _Reflection:
    """Serves either version of reflection, whose messages differ only in their package.

    Args:
        proto: the generated module of the version.
    """

    def __init__(self, proto: Any, catalogue: _Catalogue, services: list[str]) -> None:
        self._proto = proto
        self._catalogue = catalogue
        self._services = services

    async def server_reflection_info(
        self, server_reflection_request_iterator: AsyncIterator[Any]
    ) -> AsyncGenerator[Any, None]:
        """Yield one response per request, in order."""
        sent: set[str] = set()  # the files that this stream has had
        async for request in server_reflection_request_iterator:
            kind, value = betterproto.which_one_of(request, "message_request")
            answer = self._answer(self._proto, kind, value, sent)
            yield self._proto.ServerReflectionResponse(valid_host=request.host, original_request=request, **answer)

    def _answer(self, proto: Any, kind: str, value: Any, sent: set[str]) -> dict[str, Any]:
        match kind:
            case "list_services":
                listed = proto.ListServiceResponse([proto.ServiceResponse(name) for name in self._services])
                return {"list_services_response": listed}
            case "file_by_filename" if value in self._catalogue.files:
                return self._with_dependencies(proto, self._catalogue.files[value], sent)
            case "file_by_filename":
                return _failure(proto, Status.NOT_FOUND, f"no file is named {quote(value)!r}")
            case "file_containing_symbol" | "all_extension_numbers_of_type":
                file = self._catalogue.file_declaring(value)
                if file is None:
                    reason = ": the server has that service, but not its descriptors" if value in self._services else ""
                    return _failure(proto, Status.NOT_FOUND, f"no file here declares {quote(value)!r}{reason}")
                if kind == "file_containing_symbol":
                    return self._with_dependencies(proto, file, sent)
                numbers = sorted(self._catalogue.files_extending(value))
                return {"all_extension_numbers_response": proto.ExtensionNumberResponse(value, numbers)}
            case "file_containing_extension":
                file = self._catalogue.files_extending(value.containing_type).get(value.extension_number)
                if file is not None:
                    return self._with_dependencies(proto, file, sent)
                extended = f"{quote(value.containing_type)} has no extension {value.extension_number}"
                return _failure(proto, Status.NOT_FOUND, extended)
            case _:
                return _failure(proto, Status.INVALID_ARGUMENT, "the request has no known question")

    def _with_dependencies(self, proto: Any, file: ProtoFile, sent: set[str]) -> dict[str, Any]:
        """Build a reflection answer with the descriptors of `file` and of all files that it imports, even indirectly.

        `sent` names the files that the client already has. Such imports are left out, but `file` itself is always
        included. The files in the answer are added to `sent`.
        """
        found = {file.name: file}
        waiting = [file]
        while waiting:
            for name in waiting.pop().dependencies:
                if name not in found and name not in sent and name in self._catalogue.files:
                    found[name] = self._catalogue.files[name]
                    waiting.append(self._catalogue.files[name])
        sent.update(found)
        return {"file_descriptor_response": proto.FileDescriptorResponse([file.serialized for file in found.values()])}


def _failure(proto: Any, code: Status, message: str) -> dict[str, Any]:
    return {"error_response": proto.ErrorResponse(int(code), message)}


class _ReflectionV1(_Reflection, v1.ServerReflectionBase):
    """Serves the current version of gRPC's reflection protocol, `grpc.reflection.v1.ServerReflection`."""


class _ReflectionV1Alpha(_Reflection, v1alpha.ServerReflectionBase):
    """Serves the older version of gRPC's reflection protocol, `grpc.reflection.v1alpha.ServerReflection`."""
