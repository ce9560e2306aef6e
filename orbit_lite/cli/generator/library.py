"""The library's own .proto files, which a user's schema may import. Their classes are in the package orbit_proto."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec import Message, decode, encode
from orbit_lite.codec.declarations import declared, extensions_of, is_repeated
from orbit_lite.codec.descriptors import DescriptorPool, FileSet, described

PACKAGE = "orbit_proto"


@dataclass(eq=False, repr=False)
class NamedFile(Message):
    """A FileDescriptorProto of which only the name is decoded."""

    name: str = betterproto.string_field(1)


@cache
def descriptor_set() -> bytes:
    """Return the library's own .proto files, those below `orbit/`, as a serialized FileDescriptorSet.

    orbit_proto also has partial copies of other projects' schemas. They are left out, so as not to hide the originals.
    """
    files = decode(FileSet, resources.files(PACKAGE).joinpath("descriptors.binpb").read_bytes()).file
    return encode(FileSet([file for file in files if decode(NamedFile, file).name.startswith("orbit/")]))


@cache
def _pool() -> DescriptorPool:
    pool = DescriptorPool()
    pool.add_set(descriptor_set())
    return pool


def has_file(name: str) -> bool:
    """Return whether the library has a .proto file of this name, such as `orbit/shared/node.proto`."""
    return any(file.name == name for file in _pool().files)


def overlaps(file: pb.FileDescriptorProto) -> bool:
    """Return whether a file declares any name that the library declares, as a copy of a library file does."""
    return file.package.startswith("orbit.") and any(_pool().find(full_name) for full_name, _ in declared(file))


def covers(pool: DescriptorPool, file: pb.FileDescriptorProto) -> bool:
    """Return whether the library declares everything that a user's file declares, and in the same way.

    The library's classes can then replace the file's classes. This is true for a copy from an earlier release or from
    Orbit-RS, but not for a copy with an added field.
    """
    if not file.package.startswith("orbit.") or any(extensions_of(file)):
        return False
    for full_name, item in declared(file):
        ours = _pool().find(full_name)
        if ours is None or ours.file.package != file.package or type(ours.descriptor) is not type(item):
            return False
        if not _parts_of(pool, full_name, item) <= _parts_of(_pool(), full_name, ours.descriptor):
            return False
    return True


def _parts_of(pool: DescriptorPool, full_name: str, item: Any) -> set[object]:
    """Return the fields of a message, the values of an enum, or the methods of a service."""
    if isinstance(item, pb.DescriptorProto):
        return {(described(pool, full_name, field), is_repeated(field)) for field in item.field}
    if isinstance(item, pb.EnumDescriptorProto):
        return {(value.name, value.number) for value in item.value}
    if isinstance(item, pb.ServiceDescriptorProto):
        return set(pool.service(full_name).methods)
    return set()
